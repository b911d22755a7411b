package dashboard

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"github.com/jetboxhq/jetbox/internal/admin/api"
)

// docsPage is the data for the page that documents the jobs API.
type docsPage struct {
	Jobs, Dead, Rules []operation
	Answer            []field // the fields of a job's status
	Problem           []field
}

// operation is one endpoint of the API.
type operation struct {
	*huma.Operation
	Scope  string
	Fields []field
	Try    string // an example curl command
	Answer string // an example response
}

// field is a field of a request or a response.
type field struct {
	Name, In, Type, Text string
	Required             bool
}

// example is a sample request and response for an operation. In args, ID is a placeholder for a job's ID.
type example struct{ id, args, answer string }

const aJob = `{"id": "019b2c1e-7a40-7c0e-b3a1-5f0d2a9c1e77", "status": `

const anAnswer = `{"id": "019b2c1e-7a40-7c0e-b3a1-5f0d2a9c1e77", "ended": true}`

// jobExamples lists the examples in the order in which a new user needs the operations.
var jobExamples = []example{
	{"create-job", `-i URL/jobs -H 'Content-Type: application/json' -d '{"subject": "jobs.echo", "payload": {"hello": "world"}}'`, aJob + `"queued", "subject": "jobs.echo"}`},
	{
		"create-batch", `-i URL/batches -H 'Content-Type: application/json' -d '{"jobs": [{"subject": "jobs.echo", "payload": 1}, {"subject": "jobs.echo", "payload": 2}], "last": {"subject": "jobs.echo", "payload": {}}}'`,
		aJob + `"queued", "subject": "jobs.echo", "batch": {"total": 2, "done": 0, "dead": 0, "cancelled": 0, "expired": 0}}`,
	},
	{"publish-event", `URL/events -H 'Content-Type: application/json' -d '{"subject": "orders.placed", "payload": {"order": 7}}'`, `{"id": "019b2c1e-7a40-7c0e-b3a1-5f0d2a9c1e77", "jobs": []}`},
	{"get-job", `'URL/jobs/ID?wait=5s'`, aJob + `"done", "subject": "jobs.echo", "consumer": "worker", "result": {"hello": "world"}, "changed_at": "2026-11-22T10:00:00Z"}`},
	{"follow-job", `-N URL/jobs/ID/events`, "event: status\ndata: " + aJob + `"done", "subject": "jobs.echo"}`},
	{"cancel-job", `-X DELETE URL/jobs/ID`, aJob + `"cancelled", "subject": "jobs.echo"}`},
	{"list-jobs", `'URL/jobs?subject=jobs.echo&status=waiting&limit=10'`, `{"jobs": [` + aJob + `"waiting", "subject": "jobs.echo", "enqueued_at": "2026-11-22T10:00:00Z", "attempts": 0}]}`},
	{"cancel-jobs", `URL/jobs/cancel -H 'Content-Type: application/json' -d '{"key": "tenant-7", "dry_run": true}'`, `{"messages": 5000, "dry_run": true}`},
	{"retry-jobs", `URL/jobs/retry -H 'Content-Type: application/json' -d '{"error": "timeout", "dry_run": true}'`, `{"messages": 12, "dry_run": true}`},
	{"report-progress", `URL/jobs/ID/progress -H "Authorization: Bearer $JETBOX_PROGRESS_TOKEN" -H 'Content-Type: application/json' -d '{"percent": 40, "note": "rendering page 12"}'`, ``},
	{"answer-job", `URL/jobs/ID/result -H "Authorization: Bearer $JETBOX_RESULT_TOKEN" -H 'Content-Type: application/json' -d '{"paid": true}'`, anAnswer},
	{"fail-job", `URL/jobs/ID/failure -H "Authorization: Bearer $JETBOX_RESULT_TOKEN" -H 'Content-Type: application/json' -d '{"error": "the card was declined", "final": true}'`, anAnswer},
}

var deadExamples = []example{
	{"list-errors", `URL/jobs/errors`, `{"groups": [{"state": "dead", "consumer": "worker", "subject": "jobs.fail", "message": "jobs.fail always fails", "jobs": 3, "first": "2026-11-22T09:00:00Z", "last": "2026-11-22T10:00:00Z", "example": "019b2c1e-7a40-7c0e-b3a1-5f0d2a9c1e77"}]}`},
	{"list-dead", `'URL/dead?subject=jobs.fail&limit=10'`, `{"letters": [{"id": "019b2c1e-7a40-7c0e-b3a1-5f0d2a9c1e77", "consumer": "worker", "subject": "jobs.fail", "reason": "jobs.fail always fails", "attempts": 1, "died_at": "2026-11-22T10:00:00Z"}]}`},
	{"get-dead", `URL/dead/ID`, `{"letters": [{"id": "019b2c1e-7a40-7c0e-b3a1-5f0d2a9c1e77", "consumer": "worker", "subject": "jobs.fail", "payload": {}, "errors": []}]}`},
	{"redrive", `-X POST URL/dead/ID/redrive`, aJob + `"queued", "subject": "jobs.fail"}`},
	{"correct", `URL/dead/ID/correct -H 'Content-Type: application/json' -d '{"to": "ada@example.com"}'`, aJob + `"queued", "subject": "jobs.fail"}`},
	{"redrive-many", `URL/dead/redrive -H 'Content-Type: application/json' -d '{"subject": "jobs.fail", "limit": 100}'`, `{"ids": [], "letters": 0, "more": false, "skipped": 0, "before": "2026-11-22T10:00:00Z"}`},
}

var ruleExamples = []example{
	{"get-rules", `URL/rules`, `{"subjects": [{"subject": "jobs.mail", "at_once": 10, "waiting": 3, "at_work": 10}], "schedules": [{"name": "nightly", "cron": "0 3 * * *", "subject": "jobs.report", "next_at": "2026-11-23T03:00:00Z"}]}`},
	{"list-listeners", `URL/listeners`, `{"listeners": [{"subject": "jobs.mail", "pattern": "orders.placed", "programs": ["shop"], "state": "running", "description": "a running process listens"}]}`},
	{"get-stats", `'URL/stats?since=24h'`, `{"totals": [{"at": "2026-11-21T10:00:00Z", "handler": "", "done": 5200, "failed": 12, "dead": 1, "backlog": 340, "wait_p50_seconds": 0.012, "wait_p95_seconds": 0.9, "run_p50_seconds": 0.09, "run_p95_seconds": 0.24}], "steps": [], "step_seconds": 900}`},
}

// docs serves the API documentation. It requires no token, because it shows no data.
func (d *Dashboard) docs(w http.ResponseWriter, r *http.Request) {
	doc := d.cfg.API.Document()
	curl := "curl "
	who, err := d.cfg.API.Admit(r, "")
	if err != nil {
		curl += `-H "Authorization: Bearer $JETBOX_TOKEN" `
	}
	server := "http://" + r.Host
	if secure(r) {
		server = "https://" + r.Host
	}
	p := docsPage{
		Jobs: operations(doc, jobExamples, curl, server), Dead: operations(doc, deadExamples, curl, server),
		Rules:  operations(doc, ruleExamples, curl, server),
		Answer: fields(doc, "Status", "answer"), Problem: fields(doc, "Problem", "answer"),
	}
	if c, err := r.Cookie(cookie); err == nil && who.Name == "" {
		// The visitor is identified only to decide whether to show the navigation, which requires a login.
		who, _ = d.cfg.API.Admit(r, c.Value)
	}
	d.render(&visit{w: w, r: r, who: who}, http.StatusOK, answer{name: "docs", title: "Jobs API", data: p})
}

func operations(doc *huma.OpenAPI, examples []example, curl, server string) (list []operation) {
	for _, e := range examples {
		op := lookUp(doc, e.id)
		start := curl
		// An operation without a scope uses the message's token, which the example already includes.
		if api.Scope(op) == "" {
			start = "curl "
		}
		o := operation{Operation: op, Scope: api.Scope(op), Try: start + strings.ReplaceAll(e.args, "URL", server), Answer: e.answer}
		for _, p := range op.Parameters {
			o.Fields = append(o.Fields, field{p.Name, "in the " + p.In, typeOf(doc, p.Schema), p.Description, p.Required})
		}
		if op.RequestBody != nil {
			body := op.RequestBody.Content["application/json"].Schema
			if _, schema, ok := strings.Cut(body.Ref, "schemas/"); ok {
				o.Fields = append(fields(doc, schema, "in the body"), o.Fields...)
			}
		}
		list = append(list, o)
	}
	return list
}

func lookUp(doc *huma.OpenAPI, id string) *huma.Operation {
	for _, item := range doc.Paths {
		for _, op := range []*huma.Operation{item.Get, item.Post, item.Delete} {
			if op != nil && op.OperationID == id {
				return op
			}
		}
	}
	panic("docs: no operation " + id) // a programming error, which any test would reveal
}

// fields returns the fields of the named schema, in alphabetical order.
func fields(doc *huma.OpenAPI, schema, in string) (list []field) {
	s := doc.Components.Schemas.Map()[schema]
	for _, name := range slices.Sorted(maps.Keys(s.Properties)) {
		p := s.Properties[name]
		list = append(list, field{name, in, typeOf(doc, p), p.Description, slices.Contains(s.Required, name)})
	}
	return list
}

// typeOf returns a short description of a schema's type.
func typeOf(doc *huma.OpenAPI, s *huma.Schema) string {
	if s.Ref != "" {
		s = doc.Components.Schemas.SchemaFromRef(s.Ref)
	}
	switch {
	case len(s.Enum) > 0:
		var words []string
		for _, e := range s.Enum {
			words = append(words, fmt.Sprint(e))
		}
		return strings.Join(words, ", ")
	case s.Format == "date-time":
		return "time"
	case s.Type == huma.TypeObject && s.AdditionalProperties != nil && s.AdditionalProperties != false:
		return "object of strings"
	}
	return cmp.Or(map[string]string{huma.TypeInteger: "number", huma.TypeArray: "list", "": "any JSON"}[s.Type], s.Type)
}
