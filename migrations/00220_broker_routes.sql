-- +goose Up
-- How each process reaches the embedded NATS server of a leader. A new leader deletes the rows of earlier epochs.
CREATE TABLE jetbox.broker_route (
	epoch    bigint NOT NULL,
	owner    text   NOT NULL,
	route    text   NOT NULL, -- local, direct or postgres
	lock_key int    NOT NULL, -- the key of the advisory lock that the process holds while it is running
	PRIMARY KEY (epoch, owner)
);

GRANT SELECT, INSERT, UPDATE, DELETE ON jetbox.broker_route TO jetbox_relay;
