-- +goose Up
-- The kind of a row decides what happens next. Its error is only for people.
--
--   failed        the attempt failed
--   final         an answer reported a failure that must not be retried
--   deferred      the handler was busy
--   blocked       a circuit breaker deferred the job without a call; the error is that of an earlier call
--   snoozed       the handler snoozed the job, which is not a failure
--   suspected     recorded before the attempt; if the row stays, the worker crashed, but another job may have been the cause
--   crashed       like suspected, but no other suspect was running, so the attempt counts
--   disconnected  the job broke the worker's connection to Postgres several times in a row
--
-- A job has one row for its latest deferral, with the attempt number 0, and one for its latest snooze, with the number -1.
ALTER TABLE jetbox.failed_attempt ADD COLUMN kind text NOT NULL DEFAULT 'failed';
ALTER TABLE jetbox.failed_attempt ALTER kind DROP DEFAULT;

-- Workers of schema 201 encode the kind in the attempt number and the error. This trigger is the only code that decodes them. The next
-- release can drop it, remove the fact "tried" from inbox_state, and reword the errors that are quoted here.
-- +goose StatementBegin
CREATE FUNCTION jetbox.decode_failure_kind() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
	died CONSTANT text := 'the worker died, or lost Postgres, during this attempt';
	not_called CONSTANT text := 'deferred without a call, because an earlier call failed with: ';
BEGIN
	NEW.kind := CASE
		WHEN NEW.attempt < 0 THEN 'snoozed'
		WHEN NEW.attempt = 0 AND (starts_with(NEW.error, not_called) OR NEW.kind = 'blocked') THEN 'blocked'
		WHEN NEW.attempt = 0 THEN 'deferred'
		WHEN NEW.error = died THEN 'crashed'
		WHEN starts_with(NEW.error, died || ', which does not count') THEN 'suspected'
		WHEN starts_with(NEW.error, died) THEN 'disconnected'
		WHEN starts_with(NEW.error, 'the answer is final: ') THEN 'final'
		ELSE 'failed' END;
	NEW.error := regexp_replace(NEW.error, '^' || not_called, '');
	RETURN NEW;
END $$;
-- +goose StatementEnd
CREATE TRIGGER decode_missing_kind BEFORE INSERT OR UPDATE OF kind ON jetbox.failed_attempt
	FOR EACH ROW WHEN (NEW.kind IS NULL) EXECUTE FUNCTION jetbox.decode_failure_kind();
CREATE TRIGGER decode_outdated_kind BEFORE UPDATE OF error ON jetbox.failed_attempt
	FOR EACH ROW WHEN (NEW.kind = OLD.kind AND NEW.error <> OLD.error) EXECUTE FUNCTION jetbox.decode_failure_kind();
UPDATE jetbox.failed_attempt SET kind = NULL WHERE attempt <= 0 OR starts_with(error, 'the ');
