-- Migrates from the table of Debezium's outbox event router. Debezium reads the WAL, so the table does not show which
-- rows were sent. Stop the writers, wait for Debezium to catch up, and then run this script.
--
-- The subject is jobs.<aggregatetype>.<type>, with a dash in place of characters that a subject cannot have. The payload column
-- may be varchar, as the Quarkus extension creates it, or json, jsonb or bytea. Text that is not JSON becomes a JSON string.
BEGIN;
CREATE FUNCTION debezium_to_jetbox() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
	body json;
	bytes bytea;
BEGIN
	BEGIN
		IF pg_typeof(NEW.payload) = 'bytea'::regtype AND NEW.payload IS NOT NULL THEN
			bytes := NEW.payload;
		ELSE
			body := coalesce(NEW.payload::text, 'null')::json;
		END IF;
	EXCEPTION WHEN invalid_text_representation THEN
		body := to_json(NEW.payload);
	END;
	INSERT INTO jetbox.outbox (message_id, subject, key, payload, payload_bytes)
	VALUES (NEW.id::uuid, regexp_replace(concat_ws('.', 'jobs', NEW.aggregatetype, NEW.type), '[^A-Za-z0-9_.-]+', '-', 'g'), NEW.aggregateid::text, body, bytes);
	RETURN NULL;
END $$;
CREATE TRIGGER to_jetbox AFTER INSERT ON outboxevent FOR EACH ROW EXECUTE FUNCTION debezium_to_jetbox();
COMMIT;
