package ledger

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

const (
	// reserveSQL receives the ids of all subjects in one array, and the position at which the ids of each subject end.
	reserveSQL = `
INSERT INTO jetbox.reserve (stream, seq, subject, ids, n, size, unchecked)
SELECT $1, $2, subject, ($3::bigint[])[last - n + 1 : last], n, size, $4 FROM unnest($5::text[], $6::int[], $7::int[], $8::int[]) AS s (subject, last, n, size)`
	takeSQL = `
UPDATE jetbox.reserve v SET sent = v.sent + t.n, stream_seq = $2, ids = CASE WHEN v.sent + t.n < v.n THEN v.ids ELSE v.ids[:1] END
FROM unnest($3::bigint[], $4::text[], $5::int[]) AS t (seq, subject, n) WHERE (v.stream, v.seq, v.subject) = ($1, t.seq, t.subject)`
)

// reserveRows adds the reserved rows of b to jetbox.reserve. The entries refer to the ledger's newest row.
func (l *Ledger) reserveRows(ctx context.Context, tx pgx.Tx, b *records.Batch) error {
	if b.Reserved == 0 {
		return nil
	}
	bySubject, bytes := map[string][]int64{}, map[string]int{}
	for i := range b.Rows {
		if r := &b.Rows[i]; r.Reserved {
			bySubject[r.Subject], bytes[r.Subject] = append(bySubject[r.Subject], r.ID), bytes[r.Subject]+r.Size()
		}
	}
	var all []int64
	var subjects []string
	var ends, counts, sizes []int
	for subject, ids := range bySubject {
		all, subjects = append(all, ids...), append(subjects, subject)
		ends, counts, sizes = append(ends, len(all)), append(counts, len(ids)), append(sizes, bytes[subject]/len(ids))
	}
	return database.Exec(ctx, tx, "reserve the jobs of full queues", reserveSQL, l.Stream, l.Seq, all, b.Unchecked, subjects, ends, counts, sizes)
}

// takeRows records in jetbox.reserve that the rows of b have been published.
func (l *Ledger) takeRows(ctx context.Context, tx pgx.Tx, b *records.Batch) error {
	if len(b.Taken) == 0 {
		return nil
	}
	var seqs []int64
	var subjects []string
	var counts []int
	for from, n := range b.Taken {
		seqs, subjects, counts = append(seqs, from.Seq), append(subjects, from.Subject), append(counts, n)
	}
	return database.Exec(ctx, tx, "record the jobs that have left the reserve", takeSQL, l.Stream, int64(b.State.LastSeq), seqs, subjects, counts)
}
