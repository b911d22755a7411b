package differential

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// adoptSQL records the messages that the test's schedule has sent.
const adoptSQL = `
INSERT INTO app.sent
SELECT DISTINCT ON (2) message_id, payload->>'name', '', subject, key, created_at FROM jetbox.outbox
WHERE headers::jsonb ? 'Scheduled-At' AND subject <> ALL ($1) AND payload->>'name' LIKE '%/run' ORDER BY 2, id
ON CONFLICT DO NOTHING`

const sightSQL = `
SELECT m.id::text, m.name, m.subject, coalesce(m.key, ''), m.at, s.status, coalesce(s.reason, ''), coalesce(s.changed_at, 'epoch')
FROM app.sent m LEFT JOIN jetbox.job_status(ARRAY (SELECT id FROM app.sent)) s USING (id) ORDER BY split_part(m.name, '/', 2), m.name`

// sight records the status of every job, and adds new jobs to the history.
func (p *performance) sight(ctx context.Context) error {
	at := p.clock.now()
	if err := p.exec(ctx, adoptSQL, stepSubjects); err != nil {
		return err
	}
	rows, err := p.db.Query(ctx, sightSQL)
	if err != nil {
		return err
	}
	var found job
	var s sighting
	var sent, changed time.Time
	_, err = pgx.ForEachRow(rows, []any{&found.id, &found.name, &found.subject, &found.key, &sent, &s.status, &s.reason, &changed}, func() error {
		j := p.byID[found.id]
		if j == nil {
			j = p.add(found, sent)
		}
		if j.origin == forever && s.status != "unknown" {
			j.origin = p.clock.now() + tickInterval
		}
		// Once a job is older than the inbox's retention, any status other than a failure is acceptable.
		if s.at, s.changed = at, p.clock.at(changed); !j.forgotten || s.status == dead {
			j.seen = append(j.seen, s)
		}
		return nil
	})
	return err
}

// add adds a job that was sent at the given time to the history.
func (p *performance) add(found job, sent time.Time) *job {
	j, label := &found, strings.Split(found.name, "/")[1]
	j.handler, _ = find(p.handlers, func(h handler) bool { return fullSubject(h.subject) == j.subject })
	j.messages, j.sent = p.groups[label], p.clock.at(sent)
	j.forgotten = j.messages.age > 0 && p.happened(span{0, forever}, nil, passDays)
	j.origin, j.due = j.sent, j.sent+j.messages.delay+j.messages.debounce
	if first, ok := find(p.jobs, filter{job: strings.TrimRight(j.name, "+")}.selects); ok {
		j.origin, j.messages = first.origin, messages{}
		j.due = j.sent
	}
	switch {
	case j.subject == importedSubject:
		j.origin = forever
	case strings.HasSuffix(j.name, "/last"):
		j.members, j.messages = where(p.jobs, func(o *job) bool { return strings.HasPrefix(o.name, jobPrefix+label+"/") }), messages{}
	}
	p.jobs, p.byID[j.id] = append(p.jobs, j), j
	return j
}

// look reads all views. It queries jetbox show and the API for only one job in each state, because each query starts a process.
func (p *performance) look(ctx context.Context) (err error) {
	l := look{span: span{from: p.clock.now()}}
	if l.before, err = p.list(ctx); err != nil {
		return err
	}
	if err := p.sight(ctx); err != nil {
		return err
	}
	sampled := map[string]bool{"": true}
	for _, j := range where(p.jobs, func(j *job) bool { return !j.forgotten }) {
		v := jobViews{job: j, sql: j.ending()}
		if state := l.before[j.id]; !sampled[state] {
			sampled[state] = true
			if err := p.askAbout(ctx, &v); err != nil {
				return err
			}
		}
		l.views = append(l.views, v)
	}
	if l.status, err = p.readStatus(ctx); err != nil {
		return err
	}
	l.after, err = p.list(ctx)
	l.to = p.clock.now() + tickInterval
	p.looks = append(p.looks, l)
	return err
}

// list returns the state of each ID in jetbox list.
func (p *performance) list(ctx context.Context) (map[string]string, error) {
	out, err := p.output(ctx, "list", "--all", "--json")
	if err != nil {
		return nil, err
	}
	states := map[string]string{}
	for line := range bytes.Lines(out) {
		var listed struct{ ID, Status, State string }
		if err := json.Unmarshal(line, &listed); err != nil {
			return nil, fmt.Errorf("parse the output of jetbox list: %w", err)
		}
		states[listed.ID] = listed.State
	}
	return states, nil
}

// askAbout fills in what show and the API say about a job.
func (p *performance) askAbout(ctx context.Context, v *jobViews) error {
	out, err := p.output(ctx, "show", v.job.id)
	if v.show = string(out); errors.As(err, new(*exec.ExitError)) {
		v.show = err.Error()
	} else if err != nil {
		return err
	}
	server, ok := find(p.running, func(u *up) bool { return strings.HasPrefix(u.Name, "up") })
	if !ok {
		return nil
	}
	address, err := server.address()
	if err != nil {
		return err
	}
	response, err := httpGet(ctx, address, "/jobs/"+v.job.id)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= http.StatusInternalServerError {
		return nil // Postgres has just restarted
	}
	var body struct{ Status, State any }
	if err := json.NewDecoder(response.Body).Decode(&body); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("parse the response to GET /jobs/ID: %w", err)
	}
	v.apiStatus = fmt.Sprint(body.Status)
	v.apiState, _ = body.State.(string)
	return nil
}

// complete adds the calls, the answers and the freezes to the history, and returns it.
func (p *performance) complete(ctx context.Context) (*history, error) {
	effects, err := p.effects(ctx)
	if err != nil {
		return nil, err
	}
	for _, c := range slices.Concat(p.endpoint.recorded(), effects) {
		// A job that jetbox sends itself has an ID that the test does not know, and the name of the job that caused it.
		j, isStep := p.byID[c.id], slices.Contains(stepSubjects[:3], c.subject)
		if j == nil {
			j, _ = find(p.jobs, filter{job: c.name}.selects)
		}
		switch {
		case j == nil:
			return nil, fmt.Errorf("a handler for %s was called for the job %s (%s), which was never sent", c.subject, c.name, c.id)
		case isStep:
			j.steps = append(j.steps, c)
		default:
			if j.handler.via == viaSQL && j.handler.does == declines {
				c.outcome = declined
			}
			r := run{call: c, span: span{p.clock.at(c.began), p.clock.at(cmp.Or(c.ended, time.Now()))}}
			r.lag = p.clock.lagBefore(c.began)
			j.runs = append(j.runs, r)
		}
	}
	rows, err := p.db.Query(ctx, `SELECT id::text, failure, at FROM app.answer ORDER BY at`)
	if err != nil {
		return nil, err
	}
	var id string
	var failure bool
	var at time.Time
	_, err = pgx.ForEachRow(rows, []any{&id, &failure, &at}, func() error {
		p.byID[id].answers = append(p.byID[id].answers, answer{p.clock.at(at), failure})
		return nil
	})
	for _, j := range where(p.jobs, func(j *job) bool { return !j.expiresAt().IsZero() && j.expiresAt().Before(time.Now()) }) {
		j.expires = max(p.clock.at(j.expiresAt()), 1)
	}
	for _, s := range p.clock.freezes() {
		p.events = append(p.events, event{span: s, verb: freeze})
	}
	slices.SortStableFunc(p.jobs, func(a, b *job) int { return cmp.Compare(a.sent, b.sent) })
	return &p.history, err
}

// effects returns the committed calls of the SQL handlers.
func (p *performance) effects(ctx context.Context) ([]call, error) {
	rows, err := p.db.Query(ctx, `SELECT id::text, subject, coalesce(key, ''), name, attempt, has_tenant, at, coalesce(uncommitted, 0), coalesce(uncommitted_with_key, 0)
		FROM app.effect LEFT JOIN app.observation USING (id) ORDER BY at`)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (call, error) {
		c := call{outcome: succeeded}
		err := row.Scan(&c.id, &c.subject, &c.key, &c.name, &c.attempt, &c.hasTenant, &c.began, &c.uncommitted, &c.uncommittedWithKey)
		c.ended = c.began
		return c, err
	})
}
