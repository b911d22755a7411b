-- +goose Up
-- The IDs that applications have chosen for jobs that were due on a later day than the timestamp in the ID. The inbox must remember
-- these jobs after it has dropped the partition for that timestamp. There is no unique index, so producers never wait for each other.
CREATE TABLE jetbox.late_id (
	message_id uuid NOT NULL
);
ALTER TABLE jetbox.late_id REPLICA IDENTITY FULL;

-- A role that may change a schedule may also read which subject the schedule had.
GRANT SELECT (name, subject) ON jetbox.repeat TO jetbox_worker;
