-- Migrates from the table of Debezium's outbox event router. Debezium reads the WAL, so the table does not show which
-- rows were sent. Stop the writers, wait for Debezium to catch up, and then run this script.
BEGIN;
CREATE FUNCTION debezium_to_jetbox() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
	INSERT INTO jetbox.outboxevent (id, aggregatetype, aggregateid, type, payload)
	VALUES (NEW.id, NEW.aggregatetype, NEW.aggregateid, NEW.type, NEW.payload);
	RETURN NULL;
END $$;
CREATE TRIGGER to_jetbox AFTER INSERT ON outboxevent FOR EACH ROW EXECUTE FUNCTION debezium_to_jetbox();
COMMIT;
