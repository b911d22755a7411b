-- Corrections for a clock that was set back, or that was ahead on the previous primary. They keep waiting messages and
-- schedules from being delayed by the difference.

-- follow_clock shifts the due times of messages and schedules when the clock has been set back. The relay renews its
-- lease every few seconds, so the lease shows by how much the clock has jumped. The lock timeout keeps a lock on one of
-- these tables from making the relay lose its lease.
CREATE OR REPLACE FUNCTION jetbox.follow_clock() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET lock_timeout = '500ms' AS $$
DECLARE
	back CONSTANT interval := OLD.renewed_at - NEW.renewed_at;
BEGIN
	UPDATE jetbox.waiting SET due_at = due_at - back WHERE turn_at IS NULL AND due_at > NEW.renewed_at AND due_at < 'infinity';
	UPDATE jetbox.waiting SET fetch_at = fetch_at - back WHERE turn_at IS NOT NULL AND fetch_at > NEW.renewed_at AND fetch_at < 'infinity';
	UPDATE jetbox.postponed SET due_at = due_at - back WHERE due_at > NEW.renewed_at AND parked_for IS NULL;
	UPDATE jetbox.waiting_line SET look_at = look_at - back WHERE look_at > NEW.renewed_at;
	UPDATE jetbox.waiting_pace SET paid_until = paid_until - back WHERE paid_until > NEW.renewed_at;
	UPDATE jetbox.subject SET paid_until = paid_until - back WHERE paid_until > NEW.renewed_at;
	UPDATE jetbox.repeat SET next_at = NULL, since = NEW.renewed_at WHERE next_at > NEW.renewed_at; -- the relay recomputes it
	RETURN NULL;
EXCEPTION WHEN lock_not_available THEN
	RETURN NULL;
END $$;

-- correct_times runs when a relay becomes the leader, possibly on another Postgres server. follow_clock misses a clock
-- that was ahead only since the last renewal of the lease. That case shows up as messages with an arrival time in the
-- future.
CREATE OR REPLACE FUNCTION jetbox.correct_times() RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	WITH corrected AS (
		UPDATE jetbox.waiting SET due_at = due_at - (arrived_at - now()), arrived_at = now()
		WHERE arrived_at > now() + interval '1 second' AND turn_at IS NULL AND due_at IS DISTINCT FROM 'infinity'
		RETURNING pattern, line, due_at)
	INSERT INTO jetbox.waiting_line SELECT DISTINCT pattern, line, due_at FROM corrected WHERE due_at IS NOT NULL
$$;
