-- nats_is_embedded reports whether the database is served by jetbox up or package embedded, whether or not such a process is
-- running right now. The streams are then inside the leader, and move to another server at each failover.
CREATE OR REPLACE FUNCTION jetbox.nats_is_embedded() RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	SELECT EXISTS (SELECT FROM jetbox.broker WHERE url <> '')
$$;

REVOKE EXECUTE ON FUNCTION jetbox.nats_is_embedded() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.nats_is_embedded() TO jetbox_relay, jetbox_worker, jetbox_consumer, jetbox_api, jetbox_operator;
