-- +goose Up
-- Only the daemons of the first three releases called these functions.
DROP FUNCTION IF EXISTS jetbox.spare_large(text[], uuid[]), jetbox.give_turns(), jetbox.next_turns(text, int), jetbox.count_batches(jsonb);
