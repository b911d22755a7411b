-- A copy of a database, such as a staging environment, must not run the jobs of its original. internal/nats/streams/copies.go explains how
-- the daemons find out that their database is a copy.

-- original returns the cluster and database that this database was copied from, or '' if it is not known to be a copy.
CREATE OR REPLACE FUNCTION jetbox.original() RETURNS text
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
BEGIN
	RETURN coalesce((SELECT c.original FROM jetbox.copy c WHERE c.place = (jetbox.owner()).place), '');
END $$;

-- note_original records that this database is a copy of the given cluster and database.
CREATE OR REPLACE FUNCTION jetbox.note_original(original text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
BEGIN
	INSERT INTO jetbox.copy VALUES ((jetbox.owner()).place, original) ON CONFLICT DO NOTHING;
END $$;

REVOKE EXECUTE ON FUNCTION jetbox.original(), jetbox.note_original(text) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.original() TO jetbox_relay, jetbox_worker, jetbox_api, jetbox_operator;
GRANT EXECUTE ON FUNCTION jetbox.note_original(text) TO jetbox_relay, jetbox_worker;
