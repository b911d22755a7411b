-- +goose Up
-- No daemon of schema 160 or later calls these functions, or writes a declaration without a stream.
DROP FUNCTION IF EXISTS jetbox.release_for_old_worker() CASCADE;
DROP FUNCTION IF EXISTS jetbox.known(text, uuid[], date[]), jetbox.open_session(uuid, text, text), jetbox.record_for_others(text, uuid[], date[]),
	jetbox.take_over(text, text), jetbox.wake(text, text, int), jetbox.without_paused(uuid[]);
DELETE FROM jetbox.worker_handlers WHERE stream IS NULL;
