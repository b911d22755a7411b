-- +goose Up
-- The state of NATS and Postgres when the relay last saw all of its streams. If a stream is missing later, the relay
-- compares this row with the current state to find out why. The comparison tells it whether the NATS server is new or
-- the database was restored, or whether the same server merely cannot decrypt its files.
CREATE TABLE jetbox.nats_identity (
	only_one    boolean PRIMARY KEY DEFAULT true CHECK (only_one),
	-- If relay_lease.nats_server differs from this ID, this row is out of date: older relays update
	-- relay_lease.nats_server, but not this table.
	server_id   text NOT NULL,
	server_name text,          -- server_name in the server's configuration, or NULL if it has none
	address     text,          -- the URL that the relay connected to, without credentials
	lineage     text,          -- the value of jetbox.lineage()
	table_oid   oid            -- the OID of this table, which changes when a dump is restored over the database
);

INSERT INTO jetbox.nats_identity (server_id, lineage)
SELECT nats_server, nullif(lineage, '') FROM jetbox.relay_lease WHERE nats_server <> '';

GRANT SELECT, INSERT, UPDATE ON jetbox.nats_identity TO jetbox_relay;
-- The command "jetbox stream recreate" needs this privilege.
GRANT UPDATE (nats_server) ON jetbox.relay_lease TO jetbox_operator;
