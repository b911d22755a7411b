package dashboard

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
	"github.com/jetboxhq/jetbox/internal/words"
)

// messagePage is the data for the page of one message.
type messagePage struct {
	message.Status
	Key     string
	Now     string // a sentence that describes the message's state
	Due     *time.Time
	Why     string // the reason for that state
	Error   string // the last attempt's full error, if it has more than one line
	Type    string // the type of the last attempt's error
	Log     string // the handler's log output from the last attempt
	Steps   []step
	Carries carries

	Followed bool // the message is a dead letter, and its on_dead message was sent
}

// step is one event in the message's timeline.
type step struct {
	message.Moment
	message.Badge
	When string // the time of the first step, or the time since the previous step
}

func (d *Dashboard) message(v *visit, facts holdups.Facts) (answer, error) {
	id, err := messageID(v.r)
	if err != nil {
		return answer{}, err
	}
	var p messagePage
	var story []message.Moment
	err = d.db.AcquireFunc(v.ctx(), func(c *pgxpool.Conn) (err error) {
		if p.Status, err = message.ReadStatus(v.ctx(), c.Conn(), id); err == nil {
			err = p.FindPriority(v.ctx(), c.Conn())
		}
		if err == nil {
			story, err = message.ReadStory(v.ctx(), c.Conn(), id)
		}
		return err
	})
	switch {
	case err != nil:
		return answer{}, err
	case p.Status.Status == message.Unknown:
		if event, err := message.FindEvent(v.ctx(), d.db, id); err != nil || event != nil {
			return answer{to: "../messages?event=" + id.String()}, err
		}
		return answer{}, &mistake{http.StatusNotFound, "No job has this ID, or the job is so old that its records have been deleted."}
	case p.ID != id: // RunNow has given the message a new ID
		return answer{to: p.ID.String()}, nil
	}
	keys, err := d.keysOf(v.ctx(), id)
	if err != nil {
		return answer{}, err
	}
	p.Key, p.Next = keys[id], new(p.Await(facts))
	if p.Status.Status == message.Dead {
		letters, err := deadletter.List(v.ctx(), d.db, deadletter.Filter{IDs: []uuid.UUID{id}}, nil, pageRows)
		if err != nil {
			return answer{}, err
		}
		p.Followed = slices.ContainsFunc(letters, func(l deadletter.Summary) bool { return l.Followed })
	}
	p.tell(story)
	if d.showsPayloads(v) { // the log may quote the payload
		for _, m := range story {
			p.Log = cmp.Or(m.Log, p.Log)
		}
	}
	p.Carries, err = d.carries(v, p.Status)
	a := answer{name: "message", title: p.ID.String(), data: p}
	if p.Subject != nil {
		a.title = *p.Subject
	}
	return a, err
}

func messageID(r *http.Request) (uuid.UUID, error) {
	id, err := uuid.Parse(r.PathValue("id"))
	if err != nil {
		return id, &mistake{http.StatusNotFound, "No job has this ID: job IDs are UUIDs."}
	}
	return id, nil
}

// tell builds the timeline from the message's history, and summarizes the current state.
func (p *messagePage) tell(story []message.Moment) {
	for i, m := range story {
		when := words.Moment(m.At)
		if i > 0 {
			when = "+ " + words.Span(m.At.Sub(story[i-1].At))
		}
		if m.What == message.FromEvent {
			p.Event = &message.Origin{ID: *m.Other, Subject: m.Text}
		}
		p.Steps = append(p.Steps, step{m, m.Badge(), when})
	}
	story = slices.DeleteFunc(slices.Clone(story), func(m message.Moment) bool { return m.What == message.Expiry })
	last := ""
	if n := len(p.Errors); n > 0 {
		var more bool
		p.Type = p.Errors[n-1].Type
		if last, _, more = strings.Cut(p.Errors[n-1].Error, "\n"); more {
			p.Error = p.Errors[n-1].Error
		}
	}
	switch {
	case p.Status.Status == message.Dead:
		p.Now = "This job is a dead letter. It will not run again unless you redrive it."
		if p.Reason != nil {
			p.Why = "Reason: " + *p.Reason
		}
	case p.Status.Status == message.Merged:
		p.Now, p.Why = "Merged.", "It was merged into a waiting job with the same unique key."
	case p.Status.Status == message.Expired && *p.Consumer != deadletter.Relay:
		p.Now, p.Why = "Expired.", "Its expiry time passed before it could finish."
	case p.Status.Status == message.Expired:
		p.Now, p.Why = "Expired.", "It exceeded the stream's max_age before a worker processed it."
	case p.State == jobfilter.Published:
		p.Now, p.Why = "Published.", "Only other services receive it, and they record their progress in their own databases."
	case p.Declined:
		p.Now = "Done, with a negative result (declined)."
	case p.Status.Status == message.Done && len(story) > 1:
		p.Now = "Done " + words.Span(story[len(story)-1].At.Sub(story[0].At)) + " after it was enqueued."
		if last != "" {
			p.Why = "An earlier attempt failed: " + last
		}
	case p.Next.For != "":
		p.Now, p.Due = "Waiting for "+p.Next.String()+".", p.Next.At
		if last != "" {
			p.Why = "The last attempt failed: " + last
		}
	}
}
