-- +goose Up
-- Each row is an operator's request to immediately retry the messages that match a pattern and a key. An empty key matches all
-- keys. Circuit breakers are kept in memory, so each worker reads this table while one of its breakers is open.
CREATE TABLE jetbox.retry_request (
	key          text        NOT NULL,
	pattern      text        NOT NULL,
	requested_at timestamptz NOT NULL DEFAULT now(),
	PRIMARY KEY (key, pattern, requested_at)
);

GRANT INSERT ON jetbox.retry_request TO jetbox_api, jetbox_operator;
