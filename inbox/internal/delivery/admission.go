package delivery

import (
	"cmp"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/wire"
	"github.com/jetboxhq/jetbox/internal/words"
)

// Admission gives each message its handler, and refuses what no handler can get.
type Admission struct {
	Handlers []*Handler
	Days     atomic.Pointer[Days] // that the inbox covers; nil: not known
}

// Admit sets the handler of d: the first one whose subject matches. It refuses d if d cannot be handled.
// Only other publishers than jetbox send such messages.
func (a *Admission) Admit(d *Delivery) {
	for _, h := range a.Handlers {
		if streams.Covers(h.Subject, d.Subject()) {
			d.Handler = h
			break
		}
	}
	if why := a.objection(d); why != nil {
		d.Refuse(why)
	}
}

func (a *Admission) objection(d *Delivery) error {
	if d.Handler == nil {
		return a.unhandled(d.Subject())
	}
	if !a.Days.Load().Cover(d.Day) {
		return verdict.ErrForgotten
	}
	why := CheckText("subject", d.Subject())   // the inbox keeps it
	if why == nil && d.Handler.LookUp != nil { // Postgres would refuse a whole set, and not say because of which message
		why = cmp.Or(CheckText("header "+wire.KeyHeader, d.Env.Key), CheckText("header "+wire.ContentTypeHeader, d.Env.ContentType),
			deadletter.CheckDepth(d.Env.ContentType, d.Msg.Data()))
	}
	return why
}

// unhandled names the subject that was probably meant.
func (a *Admission) unhandled(subject string) error {
	var known []string
	for _, h := range a.Handlers {
		known = append(known, h.Subject)
	}
	if near := words.Nearest(subject, known); near != "" {
		return fmt.Errorf("no handler for subject %s; did you mean %s?", subject, near)
	}
	return fmt.Errorf("no handler for subject %s", subject)
}

// Days are those that the inbox has partitions for: from First to the day before End.
type Days struct{ First, End time.Time }

// Cover reports whether the inbox can tell if a message of that day was processed.
func (d *Days) Cover(day pgtype.Date) bool {
	return d == nil || day.InfinityModifier != pgtype.Finite || (!day.Time.Before(d.First) && day.Time.Before(d.End))
}

// Lack reports whether the inbox should have a partition for that day by now, and has none.
func (d *Days) Lack(day pgtype.Date) bool {
	return !d.Cover(day) && !day.Time.Before(d.End) && day.Time.Before(time.Now().Add(24*time.Hour))
}

// CheckText returns an error if Postgres does not take s for a text.
func CheckText(what, s string) error {
	if deadletter.Text(s) == s {
		return nil
	}
	return fmt.Errorf("its %s is not text: it has to be UTF-8 without NUL", what)
}
