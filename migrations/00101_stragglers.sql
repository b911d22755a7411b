-- +goose Up
-- The relay writes unfinished messages back into a partition after truncating it (outbox/internal/partitions/truncate.go).
GRANT INSERT ON jetbox.outbox_0, jetbox.outbox_1, jetbox.outbox_2, jetbox.outbox_3,
	jetbox.outbox_4, jetbox.outbox_5, jetbox.outbox_6, jetbox.outbox_7 TO jetbox_relay;
