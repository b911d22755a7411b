-- +goose Up
-- +goose StatementBegin
-- With one minimum and maximum per range of pages, a single ID without a timestamp makes every lookup read that range.
-- uuid_minmax_multi_ops stores such outliers separately.
--
-- Building an index blocks INSERTs, so this replaces it only in partitions that are tiny and not in use. The relay replaces the
-- others after it has truncated them: see functions/outbox_index.sql.
DO $$
BEGIN
	FOR i IN 0..7 LOOP
		BEGIN
			EXECUTE format('LOCK TABLE jetbox.outbox_%s NOWAIT', i);
			IF pg_relation_size(format('jetbox.outbox_%s', i)) <= 1 << 20 THEN
				EXECUTE format('DROP INDEX IF EXISTS jetbox.outbox_%1$s_brin;
					CREATE INDEX outbox_%1$s_brin ON jetbox.outbox_%1$s USING brin (id, message_id uuid_minmax_multi_ops) WITH (pages_per_range = 32)', i);
			END IF;
		EXCEPTION WHEN lock_not_available THEN
			NULL;
		END;
	END LOOP;
END $$;
-- +goose StatementEnd
