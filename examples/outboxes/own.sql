-- Migrates from a custom outbox table; fill in your table and column names. A trigger copies each new row into jetbox's
-- outbox in the same transaction. Stop the program that has been publishing the table, and then run this script. CREATE
-- TRIGGER blocks writers until the COMMIT, so no row is missed or copied twice.
-- A row without a payload, or whose type is not a valid subject, aborts the writer's transaction: convert such values in both places.
BEGIN;
CREATE FUNCTION to_jetbox() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
	INSERT INTO jetbox.outbox (message_id, subject, key, payload) VALUES (NEW.id, 'jobs.' || NEW.type, NEW.aggregate_id, NEW.payload::json);
	RETURN NULL;
END $$;
CREATE TRIGGER to_jetbox AFTER INSERT ON outbox_events FOR EACH ROW EXECUTE FUNCTION to_jetbox();
INSERT INTO jetbox.outbox (message_id, subject, key, payload)
SELECT id, 'jobs.' || type, aggregate_id, payload::json FROM outbox_events WHERE sent_at IS NULL ORDER BY created_at;
COMMIT;
