package dashboard

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/tables/history"
	"github.com/jetboxhq/jetbox/internal/tables/inspect"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// flowPage is the data for the home page.
type flowPage struct {
	holdups.Facts
	AtWork atWork
	Queues queueTable
	List   list
	Hour   timeline
}

// The maximum numbers of rows in lists.
const (
	newestRows = 12 // messages on the home page
	pageRows   = 50 // rows on the Messages and Dead letters pages
	flowAtWork = 5
)

func (d *Dashboard) flow(v *visit, f holdups.Facts) (answer, error) {
	working, err := d.atWork(v.ctx(), flowAtWork)
	newest, wrongFilter := d.list(v, f, newestRows)
	hour, unread := d.timeline(v.ctx(), periods[0], history.All, f.At)
	if unread != nil { // the page says so, and shows the rest
		d.log.WarnContext(v.ctx(), "reading the history failed", "error", unread)
	}
	return answer{name: "flow", title: "Flow", data: flowPage{f, working, newQueueTable(f), newest, hour}}, cmp.Or(wrongFilter, err)
}

func (p flowPage) Workers() (n int64) {
	for _, a := range p.Daemons {
		if a.Kind == "worker" && !a.Dead() && !a.Details.Ended {
			n++
		}
	}
	return n
}

// schedulesPage is the data for the Schedules page.
type schedulesPage struct {
	Repeating []operator.Repeating
	LastRuns  map[string]string // the state of each schedule's last run
	Due       []inspect.Scheduled
	Limit     int // the maximum length of each list
}

const lastRunsSQL = `
WITH listed AS (SELECT name, message_id, last_at FROM jetbox.repeat ORDER BY name LIMIT $1)
SELECT coalesce(json_object_agg(l.name, s.state), '{}')
FROM jetbox.states(ARRAY (SELECT message_id FROM listed WHERE last_at IS NOT NULL)) s JOIN listed l ON l.message_id = s.id`

func (d *Dashboard) schedules(v *visit) (answer, error) {
	p := schedulesPage{Limit: 50}
	err := d.db.AcquireFunc(v.ctx(), func(c *pgxpool.Conn) (err error) {
		if p.Repeating, err = operator.ListRepeating(v.ctx(), c.Conn(), "", p.Limit); err != nil {
			return err
		}
		if err := c.QueryRow(v.ctx(), lastRunsSQL, p.Limit).Scan(&p.LastRuns); err != nil {
			return err
		}
		p.Due, err = inspect.ListScheduled(v.ctx(), c.Conn(), "", p.Limit)
		return err
	})
	return answer{name: "schedules", title: "Schedules", data: p}, err
}

// workersPage is the data for the Workers page.
type workersPage struct {
	holdups.Facts
	AtWork    atWork
	Listeners []operator.Listener
	Relay     holdups.Consumer // always the zero Consumer, which stands for the relay in the pause dialog
}

func (d *Dashboard) workers(v *visit, f holdups.Facts) (answer, error) {
	working, err := d.atWork(v.ctx(), mostAtWork)
	if err != nil {
		return answer{}, err
	}
	listeners, err := operator.ListListeners(v.ctx(), d.db)
	return answer{name: "workers", title: "Workers", data: workersPage{Facts: f, AtWork: working, Listeners: listeners}}, err
}

// list is one page of messages.
type list struct {
	message.Found
	Form    filterForm
	Trouble string // an error message that is shown instead of the list
}

// Selection returns the filter for actions on the listed jobs. A search text becomes the key or the subject that all of them have.
func (l list) Selection() filterForm {
	form, text := filterForm{maps.Clone(l.Form.Values)}, l.Form.Get("q")
	switch {
	case text == "" || len(l.Messages) == 0:
		return form
	case !slices.ContainsFunc(l.Messages, func(m message.Listed) bool { return m.Key != text }):
		form.Set("key", text)
	case !slices.ContainsFunc(l.Messages, func(m message.Listed) bool { return *m.Subject != text }):
		form.Set("subject", text)
	default:
		return form
	}
	form.Del("q")
	return form
}

// listStates holds the states by which a list can be filtered. The empty string selects all jobs.
var listStates = []string{"", jobfilter.Waiting, jobfilter.Running, jobfilter.Retrying, jobfilter.Scheduled, jobfilter.Done, jobfilter.Dead, jobfilter.Cancelled, jobfilter.Expired}

func (d *Dashboard) messages(v *visit, f holdups.Facts) (answer, error) {
	if id, err := uuid.Parse(strings.TrimSpace(v.r.FormValue("q"))); err == nil {
		status, err := message.ReadStatus(v.ctx(), d.db, id)
		if err != nil || status.Status != message.Unknown {
			return answer{to: "messages/" + id.String()}, err
		}
		// If no message or event has this ID, the UUID may be a key, so it is used as a search text instead.
		if event, err := message.FindEvent(v.ctx(), d.db, id); err != nil || event != nil {
			return answer{to: "messages?event=" + id.String()}, err
		}
	}
	l, err := d.list(v, f, pageRows)
	return answer{name: "messages", title: "Jobs", data: struct{ List list }{l}}, err
}

// list searches for the messages that match the request's filter. It returns an error only if the filter is wrong. If the search
// fails, the list shows an error, and the rest of the page is still rendered.
func (d *Dashboard) list(v *visit, f holdups.Facts, limit int) (l list, err error) {
	l.Form = readFilterForm(v.r)
	s := message.Search{Text: l.Form.Get("q"), Only: l.Form.Get("only"), Cursor: v.r.FormValue("upto"), Limit: limit, Previews: d.showsPayloads(v)}
	if s.Filter, err = d.filter(v, l.Form); err != nil {
		return l, err
	}
	if l.Form.Has("queue") {
		consumers := f.Consumers()
		i := slices.IndexFunc(consumers, func(c holdups.Consumer) bool { return queueID(c) == l.Form.Get("queue") })
		if i < 0 {
			return l, &mistake{http.StatusNotFound, "This queue does not exist, or NATS is unreachable."}
		}
		s.Subjects = f.SubjectsOf(consumers[i])
	}
	found, err := d.found.get(v.ctx(), fmt.Sprintf("%d %t %s", limit, s.Previews, l.Form.With("upto", s.Cursor)), func(ctx context.Context) (message.Found, error) {
		return message.Find(ctx, d.db, s)
	})
	if m := explain(err); m != nil {
		return l, m
	} else if err != nil {
		d.log.WarnContext(v.ctx(), "listing jobs failed", "error", err)
		l.Trouble = "The search for jobs timed out. The rest of this page is up to date."
		return l, nil
	}
	l.Next, l.Back = found.Next, found.Back
	// Modify only the copy m, because found is shared with other requests.
	for _, m := range found.Messages {
		m.Next = new(m.Await(f))
		l.Messages = append(l.Messages, m)
	}
	return l, nil
}

// state serves an empty page, which the script fetches to refresh the status bar.
func state(*visit, holdups.Facts) (answer, error) { return answer{name: "state", title: "State"}, nil }
