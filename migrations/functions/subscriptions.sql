-- Functions that the relay calls when it imports the events of a subscription.

-- inbox_horizon returns the time from which message IDs are safe to use: the inbox has a partition for them, and is not about to drop it.
CREATE OR REPLACE FUNCTION jetbox.inbox_horizon() RETURNS timestamptz
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	SELECT greatest((SELECT min(w) FROM jetbox.inbox_weeks() w)::timestamp AT TIME ZONE 'UTC',
		now() - coalesce((SELECT r.retention FROM jetbox.inbox_retention r), '14 days'))
$$;

REVOKE EXECUTE ON FUNCTION jetbox.inbox_horizon() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.inbox_horizon() TO jetbox_relay;
