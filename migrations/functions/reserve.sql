-- The reserve lists the jobs that stay in the outbox because their queue in the embedded NATS is full. Package outbox/internal/reserve
-- maintains it.
--
-- For all other purposes, a reserved job counts as being in its stream: it is waiting for a worker, and it is lost together with the stream.

-- first_reserved returns the first batch of a stream whose reserved jobs are not all known to be acknowledged, or the largest bigint if there
-- is none. From that batch on, a job that is missing from the stream is not necessarily finished or lost, because it may still be reserved.
CREATE OR REPLACE FUNCTION jetbox.first_reserved(stream text) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
	RETURN (SELECT coalesce(min(v.seq), 9223372036854775807) FROM jetbox.reserve v WHERE v.stream = $1);
END $$;

-- reserved_jobs counts the reserved jobs that a consumer with the given filters will receive.
CREATE OR REPLACE FUNCTION jetbox.reserved_jobs(stream text, filters text[]) RETURNS bigint
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
BEGIN
	RETURN (SELECT coalesce(sum(s.jobs), 0) FROM (
		SELECT v.subject, sum(v.n - v.sent) AS jobs FROM jetbox.reserve v WHERE v.stream = $1 AND v.sent < v.n GROUP BY v.subject OFFSET 0) s
		WHERE coalesce($2, '{}') = '{}' OR jetbox.matches(s.subject, $2));
END $$;

-- abandon_reserve runs when a relay of schema 220, which predates the reserve, becomes the leader. If that relay kept its stream, it would
-- publish new jobs ahead of the reserved ones. This trigger therefore adds a ledger row with a creation time that matches no stream. The relay
-- then empties its stream and republishes the unfinished jobs in order, as it does after a failover.
CREATE OR REPLACE FUNCTION jetbox.abandon_reserve() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
BEGIN
	-- Otherwise jetbox status would take the emptied stream's position as proof that the reserved jobs have finished.
	UPDATE jetbox.relay_batch b SET stream_seq = NULL FROM (SELECT stream, min(seq) AS seq FROM jetbox.reserve GROUP BY stream) v WHERE b.stream = v.stream AND b.seq >= v.seq;
	WITH abandoned AS (DELETE FROM jetbox.reserve RETURNING stream)
	INSERT INTO jetbox.relay_batch (stream, seq, epoch, generation, snap, prev_snap, pos_id, n, stream_created, stream_seq)
	SELECT p.stream, p.seq + 1, NEW.epoch, p.generation, p.snap, p.prev_snap, p.pos_id, 0, 1, 0
	FROM jetbox.relay_position p WHERE p.stream IN (TABLE abandoned);
	RETURN NULL;
END $$;

REVOKE EXECUTE ON FUNCTION jetbox.first_reserved(text), jetbox.reserved_jobs(text, text[]), jetbox.abandon_reserve() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.first_reserved(text) TO jetbox_relay;
GRANT EXECUTE ON FUNCTION jetbox.reserved_jobs(text, text[]) TO jetbox_worker, jetbox_api, jetbox_operator;
