-- Functions that the relay calls when it imports the events of a subscription.

-- inbox_horizon returns the earliest timestamp that a message ID can safely have. The inbox has partitions for IDs from
-- this time on, and is not about to drop them.
CREATE OR REPLACE FUNCTION jetbox.inbox_horizon() RETURNS timestamptz
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	SELECT greatest((SELECT min(w) FROM jetbox.inbox_weeks() w)::timestamp AT TIME ZONE 'UTC',
		now() - coalesce((SELECT r.retention FROM jetbox.inbox_retention r), '14 days'))
$$;

REVOKE EXECUTE ON FUNCTION jetbox.inbox_horizon() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.inbox_horizon() TO jetbox_relay;
