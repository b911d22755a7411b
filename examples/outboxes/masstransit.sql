-- Migrates from MassTransit's outbox table. urn:message:Shop:OrderPlaced becomes the subject jobs.Shop.OrderPlaced, and
-- the nested type Shop:Orders+Placed becomes jobs.Shop.Orders-Placed. A message with an EnqueueTime is scheduled for
-- that time. MassTransit deletes the rows that it has sent, so this script copies all remaining rows. Turn off its
-- delivery service first, or it sends them too. You have to delete old rows yourself.
BEGIN;
CREATE FUNCTION masstransit_subject(types text) RETURNS text LANGUAGE sql AS $$
	SELECT 'jobs.' || btrim(regexp_replace(translate(substr(split_part(types, ';', 1), length('urn:message:') + 1), ':', '.'), '[^A-Za-z0-9_.-]+', '-', 'g'), '-')
$$;
CREATE FUNCTION masstransit_to_jetbox() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
	IF NEW."EnqueueTime" > now() THEN
		PERFORM jetbox.schedule(masstransit_subject(NEW."MessageType"), NEW."Body"::json, NEW."EnqueueTime", message_id => NEW."MessageId");
	ELSE
		INSERT INTO jetbox.outbox (message_id, subject, payload) VALUES (NEW."MessageId", masstransit_subject(NEW."MessageType"), NEW."Body"::json);
	END IF;
	RETURN NULL;
END $$;
CREATE TRIGGER to_jetbox AFTER INSERT ON "OutboxMessage" FOR EACH ROW EXECUTE FUNCTION masstransit_to_jetbox();
INSERT INTO jetbox.outbox (message_id, subject, payload)
SELECT "MessageId", masstransit_subject("MessageType"), "Body"::json FROM "OutboxMessage"
WHERE "EnqueueTime" > now() IS NOT TRUE ORDER BY "SequenceNumber";
SELECT count(jetbox.schedule(masstransit_subject("MessageType"), "Body"::json, "EnqueueTime", message_id => "MessageId"))
FROM "OutboxMessage" WHERE "EnqueueTime" > now();
COMMIT;
