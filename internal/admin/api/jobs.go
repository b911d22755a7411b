package api

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// This file implements the endpoints that list, cancel and retry jobs by filter.

type listJobsInput struct {
	Subject  string    `query:"subject" doc:"A subject, or a pattern with wildcards such as jobs.>"`
	Key      string    `query:"key"`
	Event    string    `query:"event" doc:"Only jobs that an event created for its listeners: the event's ID, its subject, or a pattern such as orders.>"`
	Status   string    `query:"status" enum:"scheduled,waiting,running,retrying,done,dead,cancelled,merged,expired,published"`
	Since    time.Time `query:"since" doc:"Only jobs that were enqueued at or after this time"`
	Until    time.Time `query:"until" doc:"Only jobs that were enqueued before this time"`
	Error    string    `query:"error" doc:"Text in the first line of the job's latest error, or in the reason of its dead letter"`
	Consumer string    `query:"consumer" doc:"Only jobs that this consumer has attempted or finished"`
	Payload  []string  `query:"payload,explode" nullable:"false" doc:"A condition on the JSON payload in the form field=value, such as order.id=4711. Requires the operate scope"`
	Limit    int       `query:"limit" default:"100" minimum:"1" maximum:"1000"`
	Cursor   string    `query:"cursor" doc:"The cursor that the previous page returned in its next field"`
}

type listJobsOutput struct {
	Body struct {
		Jobs         []message.ListedJob `json:"jobs"`
		Next         string              `json:"next,omitempty" doc:"The cursor of the next page. It is absent only if the search is complete, and may be present even if this page is empty"`
		SearchedBack *time.Time          `json:"searched_back_to,omitempty" doc:"The search has covered the jobs that were enqueued after this time"`
	}
}

// Selection is the body of POST /jobs/cancel and POST /jobs/retry.
type Selection struct {
	jobfilter.Filter
	All    bool `json:"all,omitempty" doc:"Must be true if there is no other condition"`
	DryRun bool `json:"dry_run,omitempty" doc:"Count the matching jobs without changing them"`
}

type changeJobsInput struct {
	RawBody []byte `contentType:"application/json"`
}

type changeJobsOutput struct {
	Body struct {
		Messages int64 `json:"messages" doc:"The number of jobs that were changed, or that would be changed in a dry run"`
		DryRun   bool  `json:"dry_run"`
	}
}

// BulkTimeout is the time limit for a request that changes many jobs.
const BulkTimeout = 100 * time.Second

func (a *API) listJobs(ctx context.Context, in *listJobsInput) (*listJobsOutput, error) {
	payload, err := jobfilter.ParsePayload(in.Payload)
	if err != nil {
		return nil, err
	}
	f := jobfilter.Filter{
		Subject: in.Subject, Key: in.Key, Status: in.Status, Since: in.Since, Until: in.Until, Error: in.Error, Consumer: in.Consumer, Payload: payload,
		Event: in.Event,
	}
	out := &listJobsOutput{}
	return out, a.search(ctx, f, func() error {
		page, err := message.Find(ctx, a.db, message.Search{Filter: f, Cursor: in.Cursor, Limit: in.Limit, Previews: a.showsPayloads(ctx)})
		out.Body.Jobs, out.Body.Next, out.Body.SearchedBack = page.Jobs(), page.Next, database.Nullable(page.Back)
		return err
	})
}

// changeJobs returns the operation that applies change to the jobs in a Selection.
func (a *API) changeJobs(change func(operator.Bulk, context.Context, jobfilter.Filter) (int64, error)) func(context.Context, *changeJobsInput) (*changeJobsOutput, error) {
	return func(ctx context.Context, in *changeJobsInput) (*changeJobsOutput, error) {
		s, err := decode[Selection](in.RawBody)
		if err == nil {
			_, err = nonEmptyMembers(in.RawBody)
		}
		if err != nil {
			return nil, err
		}
		if s.IsZero() && !s.All {
			return nil, badJSON("/all", "must be true if there is no other condition")
		}
		out := &changeJobsOutput{}
		out.Body.DryRun = s.DryRun
		return out, a.search(ctx, s.Filter, func() (err error) {
			out.Body.Messages, err = change(operator.Bulk{DB: a.db, Actor: owner(ctx), Consumers: a.cfg.Consumers, DryRun: s.DryRun}, ctx, s.Filter)
			return err
		})
	}
}

// nonEmptyMembers returns the members of a JSON object, or an error if a member is empty. An empty value usually comes
// from an unset variable in the client, and ignoring it would select more jobs than intended.
func nonEmptyMembers(body []byte) (members map[string]json.RawMessage, err error) {
	if err := json.Unmarshal(body, &members); err != nil {
		return nil, err
	}
	for name, value := range members {
		if text := string(value); text == "null" || text == `""` || text == "{}" || isZeroTime(value) {
			return nil, badJSON("/"+name, "must not be empty: omit the field if you do not need it")
		}
	}
	return members, nil
}

// isZeroTime reports whether value is how Go encodes a time that was not set.
func isZeroTime(value json.RawMessage) bool {
	var t time.Time
	return t.UnmarshalJSON(value) == nil && t.IsZero()
}

func (a *API) showsPayloads(ctx context.Context) bool {
	return !a.cfg.HidePayloads && visitor(ctx).May(ScopeOperate)
}

// checkFilter returns an error if f is invalid, or if the client is not authorized to use it.
func (a *API) checkFilter(ctx context.Context, f jobfilter.Filter) error {
	if len(f.Payload) > 0 && !a.showsPayloads(ctx) {
		return problem(http.StatusForbidden, "forbidden", "filtering by payload requires the operate scope, and is disabled if the server is configured to hide payloads")
	}
	return f.Validate()
}

// search checks the filter f, and then calls do. It limits the number of concurrent searches.
func (a *API) search(ctx context.Context, f jobfilter.Filter, do func() error) error {
	if err := a.checkFilter(ctx, f); err != nil {
		return err
	}
	select {
	case a.searches <- struct{}{}:
		defer func() { <-a.searches }()
		return do()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
