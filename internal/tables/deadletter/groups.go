package deadletter

import (
	"context"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Group is the jobs of one consumer and subject that have failed with the same type and message, ignoring numbers and IDs. The
// message includes the beginning of an endpoint's response.
type Group struct {
	State    string    `json:"-"`
	Consumer string    `json:"consumer"`
	Subject  string    `json:"subject"`
	Type     string    `json:"type,omitempty"`
	Reason   string    `json:"reason"` // the message, in which N stands for each number and ID
	Letters  int64     `json:"letters"`
	First    time.Time `json:"first"`
	Last     time.Time `json:"last"`
	Example  uuid.UUID `json:"example"`            // the job that failed last
	Newest   string    `json:"newest"`             // the example's reason, as it is
	Response string    `json:"response,omitempty"` // the endpoint's response to the example; see ResponseSQL
	Alike    bool      `json:"-"`                  // all jobs have the example's reason and response
}

// Message returns the example's reason, followed by the endpoint's response.
func (g Group) Message() string {
	if g.Response == "" {
		return g.Newest
	}
	return g.Newest + ": " + g.Response
}

// groupSQL groups the rows of a common table expression named failed. It first groups by the exact reason, so that the slow regular
// expressions run once per distinct reason.
const groupSQL = `, exact AS MATERIALIZED (
	SELECT state, consumer, subject, error_type, ` + plainLine + ` || said AS plain, ` + realReason + ` AS real,
		min(response) AS low, max(response) AS high, (array_agg(response ORDER BY last DESC))[1] AS response,
		count(*) AS letters, min(first) AS first, max(last) AS last, (array_agg(message_id ORDER BY last DESC))[1] AS example
	FROM failed, LATERAL (SELECT ` + plainSQL + `response` + plainEnd + ` AS said OFFSET 0) r GROUP BY state, consumer, subject, error_type, reason, said)
SELECT state, consumer, subject, error_type AS type, plain AS reason, (array_agg(real ORDER BY last DESC))[1] AS newest,
	(array_agg(response ORDER BY last DESC))[1] AS response, min(real) = max(real) AND min(low) = max(high) AS alike,
	sum(letters)::bigint AS letters, min(first) AS first, max(last) AS last, (array_agg(example ORDER BY last DESC))[1] AS example
FROM exact
GROUP BY 1, 2, 3, 4, 5
ORDER BY letters DESC, last DESC
LIMIT 1000`

const deadGroupsSQL = `WITH failed AS MATERIALIZED (
	SELECT 'dead'::text AS state, message_id, consumer, subject, error_type, reason, ` + LastResponseSQL + ` AS response, died_at AS first, died_at AS last
	FROM (SELECT * FROM jetbox.dead_letter ORDER BY died_at DESC LIMIT nullif(@among, 0)) d WHERE` + filterSQL + `)` + groupSQL

// GroupAmong is the number of dead letters that can be grouped while a user is waiting.
const GroupAmong = 50_000

// Groups groups the dead letters that match f, and returns the largest group first. If among is not zero, it considers only that many of
// the newest letters.
func Groups(ctx context.Context, db database.Querier, f Filter, among int) ([]Group, error) {
	args := f.args()
	args["among"] = among
	return database.Collect[Group](ctx, db, "deadletter: group", deadGroupsSQL, args)
}

const retryGroupsSQL = `WITH failed AS MATERIALIZED (
	SELECT s.state, s.id AS message_id, f.consumer, s.subject, coalesce(f.error_type, '') AS error_type, f.first, f.failed_at AS last,
		split_part(f.error, E'\n', 1) AS reason, ` + ResponseSQL + `f.error` + ResponseEnd + ` AS response
	FROM jetbox.states(ARRAY (SELECT message_id FROM jetbox.failure GROUP BY message_id ORDER BY max(failed_at) DESC LIMIT 10000)) s
	CROSS JOIN LATERAL (SELECT *, min(failed_at) OVER () AS first FROM jetbox.failure WHERE message_id = s.id ORDER BY failed_at DESC LIMIT 1) f
	WHERE s.state = 'retrying')` + groupSQL

// RetryGroups is like Groups for the jobs that are waiting for a retry, which it groups by their latest error. It considers the 10,000
// jobs that have failed most recently.
func RetryGroups(ctx context.Context, db database.Querier) ([]Group, error) {
	return database.Collect[Group](ctx, db, "deadletter: group the jobs that are being retried", retryGroupsSQL)
}

// pastGroupsSQL groups finished jobs by their latest error between $1 and $2. It considers the 50,000 latest failures in that period.
const pastGroupsSQL = `WITH recent AS MATERIALIZED (
	SELECT DISTINCT ON (message_id, consumer) *, min(failed_at) OVER (PARTITION BY message_id, consumer) AS first FROM (
		SELECT * FROM jetbox.past_failure
		WHERE failed_at >= coalesce($1::timestamptz, '-infinity') AND failed_at < coalesce($2::timestamptz, 'infinity') ORDER BY failed_at DESC LIMIT 50000) f
	ORDER BY message_id, consumer, failed_at DESC
), failed AS MATERIALIZED (
	SELECT ` + PastStateSQL + ` AS state, f.message_id, f.consumer, coalesce(f.job_subject, i.subject) AS subject, coalesce(f.error_type, '') AS error_type,
		f.first, f.failed_at AS last, split_part(f.error, E'\n', 1) AS reason, ` + ResponseSQL + `f.error` + ResponseEnd + ` AS response
	FROM recent f ` + PastEndSQL + `)` + groupSQL

const (
	// PastEndSQL joins a row f of jetbox.past_failure with its job's row i in the inbox.
	PastEndSQL = `CROSS JOIN LATERAL (SELECT * FROM jetbox.inbox i WHERE i.message_id = f.message_id AND i.day = jetbox.inbox_day(f.message_id)
		ORDER BY i.subject = '', i.consumer <> f.consumer LIMIT 1) i`
	// PastStateSQL is the state of that job.
	PastStateSQL = `CASE WHEN i.cancelled THEN 'cancelled' WHEN i.ended_as = 'expired' THEN 'expired' ELSE 'done' END`
)

// ErrorGroup is a [Group] in the form that the CLI and the jobs API return.
type ErrorGroup struct {
	State    string    `json:"state" enum:"retrying,dead,done,cancelled,expired"`
	Consumer string    `json:"consumer"`
	Subject  string    `json:"subject"`
	Type     string    `json:"type,omitempty" doc:"The type of the error, if it has one, such as KeyError, SQLSTATE 23505 or HTTP 500"`
	Message  string    `json:"message" doc:"The example's error. Those of the other jobs differ at most in numbers and IDs"`
	Jobs     int64     `json:"jobs"`
	First    time.Time `json:"first"`
	Last     time.Time `json:"last"`
	Example  uuid.UUID `json:"example" doc:"The ID of the job that failed last"`
}

// ErrorGroups returns the groups of the jobs that are being retried, followed by those of the newest dead letters. Unless both times
// are zero, it appends the groups of the finished jobs that failed between them. A zero time leaves that end of the period open.
func ErrorGroups(ctx context.Context, db database.Querier, since, until time.Time) ([]ErrorGroup, error) {
	retrying, err := RetryGroups(ctx, db)
	if err != nil {
		return nil, err
	}
	dead, err := Groups(ctx, db, Filter{}, GroupAmong)
	if err != nil {
		return nil, err
	}
	var past []Group
	if !since.IsZero() || !until.IsZero() {
		past, err = database.Collect[Group](ctx, db, "deadletter: group the errors of finished jobs", pastGroupsSQL, database.Nullable(since), database.Nullable(until))
	}
	list := []ErrorGroup{}
	for _, g := range slices.Concat(retrying, dead, past) {
		list = append(list, ErrorGroup{g.State, g.Consumer, g.Subject, g.Type, g.Message(), g.Letters, g.First, g.Last, g.Example})
	}
	return list, err
}
