package dashboard

import (
	"cmp"
	"context"
	"html/template"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// filterForm holds the filter for a list of messages, as the user entered it.
type filterForm struct{ url.Values }

// filterFields are the names of the form's fields. The fields "q", "queue" and "only" are for lists, and cannot be used to
// cancel or retry jobs.
var filterFields = []string{"q", "queue", "only", "state", "subject", "key", "event", "since", "before", "zone", "error", "consumer", "payload"}

func readFilterForm(r *http.Request) filterForm {
	form := filterForm{url.Values{}}
	for _, name := range filterFields {
		value := strings.TrimSpace(r.FormValue(name))
		if name == "key" || name == "error" { // ignoring a value that consists of spaces would select more jobs
			value = cmp.Or(value, r.FormValue(name))
		}
		if value != "" {
			form.Set(name, value)
		}
	}
	return form
}

// With returns the form as a query string, with one field replaced.
func (f filterForm) With(name, value string) template.URL {
	changed := url.Values{}
	maps.Copy(changed, f.Values)
	if changed.Set(name, value); name == "state" { // the new state replaces the states that "only" selects
		changed.Del("only")
	}
	return template.URL(changed.Encode()) // safe, because Encode has escaped the values
}

// HasDetails reports whether any field in the form's collapsible section is set.
func (f filterForm) HasDetails() bool {
	return slices.ContainsFunc([]string{"subject", "key", "event", "since", "before", "error", "consumer", "payload"}, f.Has)
}

// CanCancel reports whether the filter may match jobs that can be cancelled.
func (f filterForm) CanCancel() bool {
	return !slices.ContainsFunc([]string{"q", "queue", "only"}, f.Has) &&
		(f.Has("state") && slices.Contains(jobfilter.Unfinished, f.Get("state")) || !f.Has("state") && f.HasDetails())
}

// CanRetry reports whether the filter selects jobs that can be retried.
func (f filterForm) CanRetry() bool { return f.CanCancel() && f.Get("state") == jobfilter.Retrying }

// Letters returns the query string that selects the matching dead letters, or "" if the filter excludes them or has a condition that the
// page for a redrive lacks.
func (f filterForm) Letters() template.URL {
	if slices.ContainsFunc([]string{"q", "queue", "only", "event", "since", "before", "payload"}, f.Has) || f.Get("state") != jobfilter.Dead && (f.Has("state") || !f.HasDetails()) {
		return ""
	}
	return filterForm{url.Values{"subject": {f.Get("subject")}, "key": {f.Get("key")}, "consumer": {f.Get("consumer")}}}.With("reason", f.Get("error"))
}

// filter converts the form to a job filter, and checks that the user is allowed to apply it.
func (d *Dashboard) filter(v *visit, form filterForm) (f jobfilter.Filter, err error) {
	f = jobfilter.Filter{Subject: form.Get("subject"), Key: form.Get("key"), Status: form.Get("state"), Error: form.Get("error"), Consumer: form.Get("consumer"), Event: form.Get("event")}
	var wrongSince, wrongUntil error
	f.Since, wrongSince = parseTime(form.Get("since"), form.Get("zone"))
	f.Until, wrongUntil = parseTime(form.Get("before"), form.Get("zone"))
	if wrongSince != nil || wrongUntil != nil {
		return f, errIncomplete
	}
	if form.Has("payload") {
		if !d.showsPayloads(v) {
			return f, &mistake{http.StatusForbidden, "You are not allowed to see payloads, so you cannot filter by them."}
		}
		f.Payload, err = jobfilter.ParsePayload(form.Values["payload"])
	}
	return f, cmp.Or(err, f.Validate())
}

// parseTime parses the value of a datetime-local input. zone is empty if JavaScript is disabled in the browser.
func parseTime(text, zone string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	at, err := time.LoadLocation(cmp.Or(zone, "Local"))
	if err != nil {
		return time.Time{}, err
	}
	return time.ParseInLocation("2006-01-02T15:04", text, at)
}

// bulkChange is an operation on all jobs that match a filter.
type bulkChange struct {
	Action, Verb, Past, Effect string
	apply                      func(operator.Bulk, context.Context, jobfilter.Filter) (int64, error)
}

var cancelAll = bulkChange{
	Action: "cancel", Verb: "Cancel", Past: "Cancelled", apply: operator.Bulk.Cancel,
	Effect: "These jobs will not run, and the cancellation cannot be undone. Effects that a handler has already had outside Postgres are not rolled back.",
}

var retryAll = bulkChange{
	Action: "retry", Verb: "Retry", Past: "Retried", apply: operator.Bulk.Retry,
	Effect: "These jobs will be retried immediately. A job becomes a dead letter if its last attempt fails.",
}

// bulkContext returns the context for a bulkChange, which may take longer than the time limit of a page.
func (v *visit) bulkContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(v.ctx()), api.BulkTimeout)
}

// selectionPage asks for the confirmation of a bulkChange, or reports its result.
type selectionPage struct {
	bulkChange
	Form     filterForm
	Messages int64
	Done     bool
}

// changeAll returns the handler for change. A GET request counts the jobs, and a POST request changes them.
func (d *Dashboard) changeAll(change bulkChange) func(*visit) (answer, error) {
	return func(v *visit) (answer, error) {
		p := selectionPage{bulkChange: change, Form: readFilterForm(v.r), Done: v.r.Method == http.MethodPost}
		f, err := d.filter(v, p.Form)
		if err != nil {
			return answer{}, err
		}
		if !p.Form.CanCancel() {
			return answer{}, errIncomplete
		}
		ctx, cancel := v.bulkContext()
		defer cancel()
		if p.Done {
			defer d.found.forget()
		}
		p.Messages, err = change.apply(operator.Bulk{DB: d.db, Actor: v.who.Name, Consumers: d.cfg.Consumers, DryRun: !p.Done}, ctx, f)
		return answer{name: "selection", title: "Jobs", data: p}, err
	}
}
