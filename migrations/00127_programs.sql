-- +goose Up
-- Several programs can share a database. Each one records here what its configuration declares, so that no relay removes the
-- schedules and rules of another program. See outbox/program.go.
CREATE TABLE jetbox.program (
	name       text        PRIMARY KEY,
	schedules  jsonb       NOT NULL, -- the definition of each schedule, by name
	rules      jsonb       NOT NULL, -- the definition of each rule, by pattern
	streams    text        NOT NULL, -- a summary of the program's streams and subscriptions, which all programs must agree on
	started_at timestamptz NOT NULL, -- the start time of the process that stored this configuration
	leader     text                  -- the owner in jetbox.relay_lease when this program was last the leader
);

GRANT SELECT, INSERT, UPDATE ON jetbox.program TO jetbox_relay;
GRANT SELECT (name, streams, started_at), DELETE ON jetbox.program TO jetbox_operator;
