-- Migrates from Watermill's table for the topic orders; each topic has its own table. Stop the program that reads it,
-- and then run this script. Replace '' in the last statement with your consumer group. The script fails if that group is unknown.
--
-- The messages get new IDs, and the old IDs are kept in a header. The metadata becomes headers, and names that jetbox reserves get
-- the prefix watermill-. A bytea payload is sent as bytes. A message in the envelope of Watermill's Forwarder is unwrapped, and
-- its subject is made from its destination topic.
BEGIN;
CREATE FUNCTION watermill_enqueue(topic text, uuid text, metadata json, payload anyelement) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	body json;
	bytes bytea;
BEGIN
	IF pg_typeof(payload) = 'bytea'::regtype THEN
		bytes := payload;
	ELSE
		body := payload::text::json;
	END IF;
	IF strpos(body::text, '"destination_topic"') > 0 AND body ->> 'destination_topic' IS NOT NULL AND body ->> 'uuid' IS NOT NULL THEN
		SELECT body ->> 'destination_topic', body ->> 'uuid', body -> 'metadata', decode(body ->> 'payload', 'base64'), NULL INTO topic, uuid, metadata, bytes, body;
		BEGIN
			SELECT convert_from(bytes, 'UTF8')::json, NULL INTO body, bytes;
		EXCEPTION WHEN data_exception THEN
			NULL; -- the payload is not JSON, so it is sent as bytes
		END;
	END IF;
	INSERT INTO jetbox.outbox (subject, headers, payload, payload_bytes)
	SELECT 'jobs.' || regexp_replace(topic, '[^A-Za-z0-9_.-]+', '-', 'g'),
		coalesce(jsonb_object_agg(
			CASE WHEN m.key ~* '^(nats-|jetbox-|(status|description|content-type)$)' THEN 'watermill-' ELSE '' END || regexp_replace(m.key, '[^A-Za-z0-9_.-]+', '-', 'g'),
			regexp_replace(m.value, '[[:cntrl:]]', ' ', 'g')), '{}') || jsonb_build_object('watermill-uuid', uuid),
		CASE WHEN bytes IS NULL THEN coalesce(body, 'null') END, bytes
	FROM json_each_text(CASE WHEN json_typeof(metadata) = 'object' THEN metadata END) m; -- a message without metadata has the JSON value null
END $$;
CREATE FUNCTION watermill_to_jetbox() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$ BEGIN
	PERFORM watermill_enqueue(TG_ARGV[0], NEW.uuid, NEW.metadata::json, NEW.payload);
	RETURN NULL;
END $$;
CREATE TRIGGER to_jetbox AFTER INSERT ON watermill_orders FOR EACH ROW EXECUTE FUNCTION watermill_to_jetbox('orders');
DO $$
DECLARE
	acked record;
BEGIN
	SELECT * INTO STRICT acked FROM watermill_offsets_orders WHERE consumer_group = '';
	PERFORM watermill_enqueue('orders', uuid, metadata::json, payload) FROM watermill_orders
	WHERE (transaction_id, "offset") > (acked.last_processed_transaction_id, coalesce(acked.offset_acked, 0)) ORDER BY transaction_id, "offset";
END $$;
COMMIT;
