package delivery

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

func TestChoose_GivesEachJobOneWay(t *testing.T) {
	t.Parallel()
	type change func(*Delivery)
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	var (
		outside   change = func(d *Delivery) { d.Handler.Outside = true }
		batches   change = func(d *Delivery) { d.Handler.TakesBatches = true }
		later     change = func(d *Delivery) { d.Handler.Limits.AnswerWithin = time.Hour }
		unhandled change = func(d *Delivery) { d.Handler = nil; d.Refuse(errors.New("no handler")) }
		answered  change = func(d *Delivery) { d.Answered = true }
		late      change = func(d *Delivery) { d.Env.Headers = nats.Header{wire.ExpiresAtHeader: {now.Format(time.RFC3339)}} }
		exhausted change = func(d *Delivery) { d.Attempt, d.LastError = 4, "no route" }
		turn      change = func(d *Delivery) { d.Env.Turn = "given" }
		busy      change = func(d *Delivery) { d.Env.Key = "busy" }
		crashed   change = func(d *Delivery) { d.Attempt, d.LastKind = 2, deadletter.Crashed }
	)
	for name, tt := range map[string]struct {
		changes []change
		want    Way
		reason  string
	}{
		"an ordinary job":           {want: OwnTransaction},
		"an ordered job":            {[]change{turn}, OwnTransaction, ""},
		"a job of a batch handler":  {[]change{batches}, InBatch, ""},
		"an external call":          {[]change{outside}, Outside, ""},
		"an ordered external call":  {[]change{outside, turn}, WithCare, ""},
		"a large payload":           {[]change{batches, func(d *Delivery) { d.Env.ContentType = wire.LargeType }}, WithCare, ""},
		"an unexplained redelivery": {[]change{func(d *Delivery) { d.Meta.NumDelivered = 2 }}, WithCare, ""},
		"a suspect":                 {[]change{batches, (*Delivery).MarkSuspect}, WithCare, ""},
		"an answer to be read":      {[]change{answered}, WithCare, ""},
		"a duplicate":               {[]change{late, func(d *Delivery) { d.State = Done }}, Skip, ""},
		"a paused job":              {[]change{func(d *Delivery) { d.State = OnHold }}, Skip, ""},
		"a call that has returned":  {[]change{outside, late, func(d *Delivery) { d.Finish(nil, nil) }}, Skip, ""},
		"no handler":                {[]change{unhandled}, Skip, ""},
		"no handler, and late":      {[]change{unhandled, late}, Expire, ""},
		"no handler, but an answer": {[]change{unhandled, answered, late}, Refuse, "restore the handler"},
		"late":                      {[]change{late, exhausted, busy}, Expire, ""},
		"an answered call":          {[]change{outside, later, answered, late}, TakeAnswer, ""},
		"an answered transaction":   {[]change{later, answered}, OwnTransaction, ""},
		"the same, out of attempts": {[]change{later, answered, exhausted}, TakeAnswer, ""},
		"a final answer":            {[]change{func(d *Delivery) { d.HasFinalAnswer, d.LastError = true, "declined" }}, Refuse, "declined"},
		"out of attempts":           {[]change{exhausted, busy}, Refuse, "3 attempts failed; the last error was: no route"},
		"after a crash":             {[]change{crashed}, WithCare, ""},
		"the same, with a period":   {[]change{crashed, func(d *Delivery) { d.Handler.Limits.GiveUpAfter = time.Hour }}, Defer, deadletter.Unfinished},
		"a closed gate":             {[]change{batches, busy}, Defer, "busy"},
	} {
		d := Local(&nats.Msg{Subject: "jobs.a"}, "w")
		d.Handler = &Handler{Limits: Limits{MaxAttempts: 3}}
		for _, c := range tt.changes {
			c(d)
		}
		got, why := Choose(d, now, func(d *Delivery) error { return map[string]error{"busy": errors.New("busy")}[d.Env.Key] })
		if got != tt.want || (why == nil) != (tt.reason == "") || why != nil && !strings.Contains(why.Error(), tt.reason) {
			t.Errorf("%s: way %d, %v, want way %d, %q", name, got, why, tt.want, tt.reason)
		}
	}
}
