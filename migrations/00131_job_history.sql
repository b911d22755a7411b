-- +goose Up
-- This migration changes no table. It marks the version from which a message's attempts, cursor and answer count for all
-- consumers of its work queue: see shares_history in functions/queues.sql.
SELECT 1;
