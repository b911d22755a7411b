-- +goose Up
-- The subjects that the consumer's workers have ever had handlers for. The default applies if its workers do not declare their handlers.
ALTER TABLE jetbox.consumer ADD COLUMN has_handled text[] NOT NULL DEFAULT '{>}';
