package dashboard

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/admin/typed"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
	"github.com/jetboxhq/jetbox/outbox"
)

// ask is what the visitor may do to a message or a schedule, with the question that comes first.
type ask struct {
	ID, To                             string // a message's ID or a schedule's name, and its address
	Of                                 string // what it is about, where the ID says nothing to people
	Subject, Key                       string // of a message
	Do, Label, Question, Text, Confirm string
	Main                               bool              // what people mostly come for
	Ends                               bool              // it cannot be taken back
	Form                               map[string]string // what else the change needs to know
}

// What tells apart buttons with one label.
func (a ask) What() string {
	switch {
	case a.Of != "":
		return a.Of
	case a.Subject == "":
		return a.ID
	case a.Key != "":
		return a.Subject + ", key " + a.Key
	}
	return a.Subject + ", ID " + a.ID
}

// Asks returns what the visitor may do to one of the things that pages list, or to the message that a page is about.
func (f frame) Asks(of any) []ask {
	switch of := of.(type) {
	case messagePage:
		list := f.asks(of.Status, of.Key, "")
		if i := slices.IndexFunc(list, func(a ask) bool { return a.Do == "redrive" }); i >= 0 && of.Followed {
			list[i].Text = "Its on_dead message was sent: what that did, such as a refund, stays done. " + list[i].Text
		}
		return list
	case working:
		return f.asks(message.Status{ID: of.ID, Subject: &of.Subject, Status: message.Sent}, of.Key, "messages/")
	case outbox.Scheduled:
		key := ""
		if of.Key != nil {
			key = *of.Key
		}
		return f.asks(message.Status{ID: of.ID, Subject: &of.Subject, Status: message.Scheduled}, key, "messages/")
	case operator.Repeating:
		return f.asksOfSchedule(of)
	}
	return nil
}

// asks returns what the visitor may do to a message in that state. To leads to its page.
func (f frame) asks(s message.Status, key, to string) (list []ask) {
	about := ask{ID: s.ID.String(), To: to + s.ID.String(), Key: key}
	if s.Subject != nil {
		about.Subject = *s.Subject
	}
	add := func(scope, do, label, question, text string, states ...string) {
		if f.Who.May(scope) && slices.Contains(states, s.Status) {
			a := about
			a.Do, a.Label, a.Question, a.Text, a.Confirm = do, label, question, text, label
			if a.Ends = do == "cancel" || do == "discard"; a.Ends {
				a.Confirm = strings.TrimSuffix(question, "?") // Cancel alone could mean the dialog
			}
			a.Main = !a.Ends
			list = append(list, a)
		}
	}
	add(api.ScopeProduce, "cancel", "Cancel", "Cancel this message?",
		"No worker will run it. What a handler has already done outside of Postgres stays done.",
		message.Scheduled, message.Queued, message.Sent)
	add(api.ScopeOperate, "run", "Run now", "Run this message now?",
		"It goes out at once instead of at its time.", message.Scheduled)
	if s.CanTry() {
		add(api.ScopeOperate, "try", "Try now", "Try this message again now?",
			"It counts as an attempt. If it fails, the message is tried at its old time as well.", message.Sent)
		add(api.ScopeOperate, "try", "Try now", "Try this message now?",
			"It gets its next turn instead of waiting for its time.", message.Queued)
	}
	add(api.ScopeOperate, "discard", "Discard", "Discard this dead letter?",
		"It is removed for good. The audit keeps its reason, not its payload.", message.Dead)
	add(api.ScopeOperate, "redrive", "Redrive", "Send this message out again?",
		"It gets its attempts anew. Consumers that have processed it skip it.", message.Dead)
	return list
}

func (f frame) asksOfSchedule(s operator.Repeating) (list []ask) {
	if !f.Operates() {
		return nil
	}
	list = []ask{
		{Do: "run", Label: "Run now", Question: "Run " + s.Name + " now?", Main: true, Text: "Its next time stays as it is."},
		{Do: "pause", Label: "Pause", Question: "Pause " + s.Name + "?", Text: "Times that pass until somebody resumes it are left out."},
	}
	if s.Paused {
		list[1] = ask{Do: "resume", Label: "Resume", Question: "Resume " + s.Name + "?", Text: "It runs again from its next time on."}
	}
	if !s.FromFile { // it would come back
		list = append(list, ask{Do: "cancel", Label: "Cancel", Question: "Cancel " + s.Name + " for good?", Text: "It runs no more. Messages that it has sent stay."})
	}
	for i, a := range list {
		list[i].ID, list[i].To = s.Name, "schedules/"+s.Name
		list[i].Ends, list[i].Confirm = a.Do == "cancel", a.Label
		if list[i].Ends {
			list[i].Confirm = "Cancel the schedule"
		}
	}
	return list
}

// change does something to the message of an address, and shows it again.
func (d *Dashboard) change(do func(ctx context.Context, db database.DB, actor string, id uuid.UUID) error) func(*visit) (answer, error) {
	return func(v *visit) (answer, error) {
		id, err := messageID(v.r)
		if err == nil {
			err = do(v.ctx(), d.db, v.who.Name, id)
		}
		if err != nil {
			return answer{}, err
		}
		s, err := message.ReadStatus(v.ctx(), d.db, id) // one that was run long before its time has another ID
		return answer{to: "../" + s.ID.String()}, err
	}
}

func (d *Dashboard) cancel(ctx context.Context, db database.DB, actor string, id uuid.UUID) error {
	return operator.Cancel(ctx, db, actor, id, d.cfg.Consumers...)
}

func runNow(ctx context.Context, db database.DB, actor string, id uuid.UUID) error {
	_, err := operator.RunNow(ctx, db, actor, id)
	return err
}

// changeLetters is operator.Redrive or operator.Discard.
type changeLetters func(ctx context.Context, db database.DB, actor string, f deadletter.Filter, limit int) (operator.Outcome, error)

// ofOne changes the letters of one message. A colleague may have been faster.
func (change changeLetters) ofOne(ctx context.Context, db database.DB, actor string, id uuid.UUID) error {
	out, err := change(ctx, db, actor, deadletter.Filter{IDs: []uuid.UUID{id}}, 100)
	switch {
	case err != nil:
		return err
	case len(out.Refused) > 0:
		return &mistake{http.StatusConflict, "The message cannot go out again: " + out.Refused[0].Rule + "."}
	case out.Letters > 0:
		return nil
	}
	history, err := audit.History(ctx, db, id)
	if err != nil {
		return err
	}
	text := "Nothing has changed: the message is no dead letter."
	if n := len(history); n > 0 {
		did := map[string]string{audit.Discard: " discarded it ", audit.Redrive: " sent it out again "}[history[n-1].Action]
		if did != "" {
			text = "Nothing has changed: " + history[n-1].Actor + did + words.Ago(time.Since(history[n-1].At)) + "."
		}
	}
	return &mistake{http.StatusConflict, text}
}

// changeSchedule does something to the schedule of an address, and shows all of them again.
func (d *Dashboard) changeSchedule(do func(ctx context.Context, db database.DB, actor, name string) error) func(*visit) (answer, error) {
	return func(v *visit) (answer, error) {
		return answer{to: "../../schedules"}, do(v.ctx(), d.db, v.who.Name, v.r.PathValue("name"))
	}
}

func runSchedule(ctx context.Context, db database.DB, actor, name string) error {
	_, err := operator.RunSchedule(ctx, db, actor, name)
	return err
}

func (d *Dashboard) pause(v *visit) (answer, error) {
	length, err := typed.Duration(cmp.Or(v.r.PostFormValue("for"), operator.UntilResumed.String()))
	if err != nil || length <= 0 {
		return answer{}, &mistake{http.StatusBadRequest, "The pause has no length."}
	}
	return d.hold(v, length)
}

func (d *Dashboard) resume(v *visit) (answer, error) { return d.hold(v, 0) }

// hold pauses a consumer, or the relay where none is named; zero lets it go on.
func (d *Dashboard) hold(v *visit, length time.Duration) (answer, error) {
	defer d.cfg.Facts.Forget()
	a := answer{to: "./" + local(v.r.PostFormValue("to"))}
	consumer := v.r.PostFormValue("consumer")
	if consumer == "" {
		return a, operator.PauseRelay(v.ctx(), d.db, v.who.Name, length)
	}
	nc, err := d.cfg.Dial()
	if err != nil {
		return a, &mistake{http.StatusServiceUnavailable, "NATS does not answer: " + err.Error() + "."}
	}
	defer nc.Close()
	js, err := streams.Open(nc, d.cfg.Facts.APIPrefix)
	if err != nil {
		return a, err
	}
	stream := v.r.PostFormValue("stream")
	return a, operator.PauseConsumer(v.ctx(), d.db, js, v.who.Name, stream, consumer, length)
}
