-- Migrates from Watermill's table for the topic orders; each topic has its own table. Stop the program that reads it,
-- and then run this script. The messages get new IDs, and the old IDs are kept in a header. Replace '' in the last
-- statement with your consumer group.
BEGIN;
CREATE FUNCTION watermill_to_jetbox() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
	INSERT INTO jetbox.outbox (subject, headers, payload)
	VALUES ('jobs.' || TG_ARGV[0], (coalesce(NEW.metadata::jsonb, '{}') || jsonb_build_object('watermill-uuid', NEW.uuid))::json, NEW.payload);
	RETURN NULL;
END $$;
CREATE TRIGGER to_jetbox AFTER INSERT ON watermill_orders FOR EACH ROW EXECUTE FUNCTION watermill_to_jetbox('orders');
INSERT INTO jetbox.outbox (subject, headers, payload)
SELECT 'jobs.orders', (coalesce(metadata::jsonb, '{}') || jsonb_build_object('watermill-uuid', uuid))::json, payload
FROM watermill_orders
WHERE (transaction_id, "offset") > (SELECT last_processed_transaction_id, offset_acked FROM watermill_offsets_orders WHERE consumer_group = '')
ORDER BY transaction_id, "offset";
COMMIT;
