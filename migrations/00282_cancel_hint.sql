-- +goose Up
-- Like answer_hint, but for the most recently cancelled job. Cancellations cannot share that sequence, because it also records
-- whether jetbox.answer has ever been called.
CREATE SEQUENCE jetbox.cancel_hint MINVALUE 0 OWNED BY jetbox.awaited.message_id;
