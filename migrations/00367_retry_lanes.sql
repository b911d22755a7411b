-- +goose Up
-- Workers fetch due retries from Postgres. See functions/retries.sql.
ALTER TABLE jetbox.waiting
	ADD COLUMN lane      text COLLATE "C", -- the stream and the handler, whose workers fetch the job when it has its turn; NULL if it is published instead
	ADD COLUMN fetch_at  timestamptz,      -- when a job that has its turn can be fetched, or 'infinity' if it has been published after all
	ADD COLUMN leased_by uuid;             -- the worker that has fetched the job, and holds it until fetch_at
CREATE INDEX waiting_lane ON jetbox.waiting (era, lane, fetch_at DESC, due_at) WHERE lane IS NOT NULL AND turn_at IS NOT NULL;

ALTER TABLE jetbox.postponed
	ADD COLUMN lane      text COLLATE "C" NOT NULL DEFAULT '',
	ADD COLUMN leased_by uuid; -- the worker that has fetched the job, and holds it until due_at
CREATE INDEX postponed_lane ON jetbox.postponed (consumer, lane, due_at, stream_seq);

-- When a worker last asked for the due retries of each lane in jetbox.waiting.
CREATE TABLE jetbox.retry_lane (
	lane      text COLLATE "C" PRIMARY KEY,
	polled_at timestamptz NOT NULL
);
