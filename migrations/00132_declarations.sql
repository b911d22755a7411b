-- +goose Up
-- Each row of jetbox.worker_handlers is the declaration of one queue of one process. functions/declarations.sql explains
-- how declarations are used. The new columns are NULL in the rows of the previous release's workers.
ALTER TABLE jetbox.worker_handlers
	ADD COLUMN stream     text,
	ADD COLUMN program    text,        -- the consumer of the process's default queue
	ADD COLUMN filters    text[],      -- the subjects that the queue asks for
	ADD COLUMN handled    text[],      -- the part of filters for which the queue has handlers
	ADD COLUMN ack_wait   interval,
	ADD COLUMN consumers  text[],      -- the consumers of all queues in the configuration, including those that other processes run
	ADD COLUMN known      text[],      -- the subjects of all handlers in the configuration
	ADD COLUMN scope      text[],      -- the subjects for which the process is responsible, even without a handler
	ADD COLUMN timeout    interval,    -- how long a message may wait for a handler
	ADD COLUMN fallback   boolean,     -- the process has no configuration of its own
	ADD COLUMN config     text,        -- a hash of the configuration
	ADD COLUMN since      timestamptz, -- when processes began to run this configuration
	ADD COLUMN expires_at timestamptz; -- when the process counts as stopped, unless it renews the row

-- Sessions also exist on an external NATS, where their server is empty.
ALTER TABLE jetbox.worker_session
	ADD COLUMN consumer    text,
	ADD COLUMN incarnation text, -- distinguishes the consumer from earlier and later ones of the same name
	ADD COLUMN filters     text[];

-- The subjects that have messages but no handler.
CREATE TABLE jetbox.unhandled (
	stream     text        NOT NULL,
	subject    text        NOT NULL,
	consumer   text        NOT NULL, -- the consumer that received the messages; empty if they are still in the stream
	suggestion text,                 -- a similar subject that has a handler
	since      timestamptz NOT NULL DEFAULT clock_timestamp(),
	until      timestamptz NOT NULL, -- when the messages are checked again
	PRIMARY KEY (stream, subject, consumer)
);

GRANT SELECT ON jetbox.unhandled TO jetbox_api, jetbox_operator;
GRANT SELECT ON jetbox.worker_handlers TO jetbox_relay, jetbox_api, jetbox_operator;
