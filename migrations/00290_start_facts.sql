-- +goose Up
-- A row of jetbox.start_facts. Each query in functions/load.sql sets and explains its own columns, and leaves the others NULL.
CREATE TYPE jetbox.start_fact AS (
	id                     uuid,

	is_claimed             boolean,
	cancellation_is_open   boolean,
	is_running             boolean,
	retries_due_in         interval[],
	is_postponed           boolean,
	is_forgotten           boolean,
	is_shared              boolean,

	is_done                boolean,
	is_dead                boolean,
	last_kind              text,
	last_attempt           int,
	last_error             text,
	failing_for            interval,
	failure_span           interval,
	crashes                int,
	was_snoozed            boolean,
	scheduled_after        int,
	retried_ago            interval,
	deferred_ago           interval,
	deferral_error         text,
	awaits_answer          boolean,
	is_answered            boolean,
	answer_error           text,
	final_error            text,
	cursor                 text,
	corrected_body         text,
	corrected_content_type text,

	pause_pattern          text,
	pause_key              text,
	pause_is_cancellation  boolean,
	rule_pattern           text,
	rule_version           bigint,
	work_queues            text[],
	lineage                text
);

GRANT USAGE ON TYPE jetbox.start_fact TO jetbox_worker;
