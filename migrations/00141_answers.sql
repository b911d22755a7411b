-- +goose Up
-- The answer named no consumer, although several consumers receive its message. It then counts only for handlers that
-- wait for an answer, because it may have come from the handler of another consumer.
ALTER TABLE jetbox.awaited ADD COLUMN ambiguous boolean NOT NULL DEFAULT false;

-- The subjects of a worker's external handlers that have a next step. jetbox.claim would finish their jobs without it.
ALTER TABLE jetbox.worker_handlers ADD COLUMN chained text[];

-- The location of the most recently answered message in the outbox: 8 times its page number, plus its partition number. It is a
-- sequence, so that concurrent transactions can set it without a lock. Any value is correct, because it is only a hint for where
-- answered_subject should search first.
CREATE SEQUENCE jetbox.answer_hint MINVALUE 0 OWNED BY jetbox.awaited.message_id;
