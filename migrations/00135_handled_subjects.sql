-- +goose Up
-- The subjects that the consumer's workers have ever had handlers for. The default stands for a consumer whose workers do not declare that.
ALTER TABLE jetbox.consumer ADD COLUMN has_handled text[] NOT NULL DEFAULT '{>}';
