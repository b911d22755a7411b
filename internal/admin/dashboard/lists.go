package dashboard

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/outbox"
)

// flowPage is the data for the home page.
type flowPage struct {
	holdups.Facts
	AtWork atWork
	List   list
}

// The maximum numbers of rows in lists.
const (
	newestRows = 12 // messages on the home page
	pageRows   = 50 // rows on the Messages and Dead letters pages
	flowAtWork = 5
)

func (d *Dashboard) flow(v *visit, f holdups.Facts) (answer, error) {
	working, err := d.atWork(v.ctx(), flowAtWork)
	newest := d.list(v, f, message.Search{State: v.r.FormValue("state"), Limit: newestRows})
	return answer{name: "flow", title: "Flow", data: flowPage{f, working, newest}}, err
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
	Due       []outbox.Scheduled
	Limit     int // the maximum length of each list
}

func (d *Dashboard) schedules(v *visit) (answer, error) {
	p := schedulesPage{Limit: 50}
	err := d.db.AcquireFunc(v.ctx(), func(c *pgxpool.Conn) (err error) {
		if p.Repeating, err = operator.ListRepeating(v.ctx(), c.Conn(), "", p.Limit); err != nil {
			return err
		}
		p.Due, err = outbox.ListScheduled(v.ctx(), c.Conn(), "", p.Limit)
		return err
	})
	return answer{name: "schedules", title: "Schedules", data: p}, err
}

// workersPage is the data for the Workers page.
type workersPage struct {
	holdups.Facts
	AtWork atWork
	Relay  holdups.Consumer // always empty, which the pause dialog takes to mean the relay
}

func (d *Dashboard) workers(v *visit, f holdups.Facts) (answer, error) {
	working, err := d.atWork(v.ctx(), mostAtWork)
	return answer{name: "workers", title: "Workers", data: workersPage{Facts: f, AtWork: working}}, err
}

// list is one page of messages.
type list struct {
	message.Found
	State        string
	Trouble      string // an error message that is shown instead of the list
	Before, Zone string // the values of the form fields
}

// listStates has the value and the label of each state filter.
var listStates = [][2]string{
	{"", "All"},
	{message.ListWaiting, "Waiting"},
	{message.ListRetrying, "Retrying"},
	{message.ListDone, "Done"},
	{message.ListDead, "Dead"},
}

func (d *Dashboard) messages(v *visit, f holdups.Facts) (answer, error) {
	text := strings.TrimSpace(v.r.FormValue("q"))
	if id, err := uuid.Parse(text); err == nil {
		status, err := message.ReadStatus(v.ctx(), d.db, id)
		if err != nil || status.Status != message.Unknown { // otherwise the UUID may be a key
			return answer{to: "messages/" + id.String()}, err
		}
	}
	before, zone := v.r.FormValue("before"), v.r.FormValue("zone")
	upto, wrongUpto := strconv.ParseUint(cmp.Or(v.r.FormValue("upto"), "0"), 10, 63)
	at, wrongTime := parseTime(before, zone)
	if wrongUpto != nil || wrongTime != nil {
		return answer{}, errIncomplete
	}
	s := message.Search{State: v.r.FormValue("state"), Text: text, Limit: pageRows, Upto: int64(upto), Before: at}
	l := d.list(v, f, s)
	l.Before, l.Zone = before, zone
	return answer{name: "messages", title: "Messages", data: struct{ List list }{l}}, nil
}

// parseTime parses the value of a datetime-local input. If JavaScript is disabled, zone is empty and the server's time zone is used.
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

// list searches for messages. If the search fails, the list shows an error, and the rest of the page is still rendered.
func (d *Dashboard) list(v *visit, f holdups.Facts, s message.Search) list {
	l := list{State: s.State}
	found, err := d.found.get(v.ctx(), fmt.Sprintf("%#v", s), func(ctx context.Context) (message.Found, error) {
		return message.Find(ctx, d.db, s)
	})
	if err != nil {
		d.log.WarnContext(v.ctx(), "listing messages failed", "error", err)
		l.Trouble = "The search for messages timed out. The rest of this page is up to date."
		return l
	}
	l.Older, l.Back = found.Older, found.Back
	for _, m := range found.Messages { // m is a copy, because found is shared with other requests
		m.Next = new(m.Await(f))
		l.Messages = append(l.Messages, m)
	}
	return l
}

// state serves an empty page, which the script fetches to refresh the status bar.
func state(*visit, holdups.Facts) (answer, error) { return answer{name: "state", title: "State"}, nil }
