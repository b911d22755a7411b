package dashboard

import (
	"hash/crc32"
	"html/template"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/words"
)

// holdup is a thing that holds messages up, with what the visitor can do about it on these pages.
type holdup struct{ holdups.Holdup }

func findHoldups(f holdups.Facts) (list []holdup) {
	for _, h := range holdups.Find(f) {
		list = append(list, holdup{h})
	}
	return list
}

// Key tells the hold-up from others, and stays the same while its numbers change.
func (h holdup) Key() string {
	return strings.Join([]string{h.Check, h.Stream, h.Consumer, h.Subject, h.Error}, " ")
}

// Word is the level as people read it, and Tone that of its badge.

func (h holdup) Word() string { return strings.ToUpper(h.Level[:1]) + h.Level[1:] }

func (h holdup) Tone() string {
	if h.Level == holdups.Stopped {
		return "bad"
	}
	return "warn"
}

// Shows is the address of the messages that are held up, relative to the first page.
func (h holdup) Shows() string {
	state := "waiting"
	if h.Check == holdups.OneError || h.Check == holdups.HandlerWaits {
		state = "retrying"
	}
	if h.Messages == 0 {
		return ""
	}
	if h.Check == holdups.DeadLetters {
		return "dead-letters?" + h.letters()
	}
	return "messages?" + url.Values{"state": {state}, "q": {h.Subject}}.Encode()
}

// Resumes reports whether it ends when somebody resumes the relay or a consumer.
func (h holdup) Resumes() bool {
	return h.Check == holdups.RelayPaused || h.Check == holdups.ConsumerPaused
}

// Redrives is the address of the question whether to send out again the dead letters that hold up their keys.
func (h holdup) Redrives() string {
	switch {
	case h.Check == holdups.DeadLetters:
		return "dead-letters/redrive?" + h.letters()
	case h.Check != holdups.HeldKey:
		return ""
	case strings.HasPrefix(h.What, "A "):
		return "dead-letters/redrive?id=" + anID.FindString(h.Command)
	case strings.ContainsAny(h.Subject, "*>"):
		return "dead-letters"
	}
	return "dead-letters/redrive?subject=" + url.QueryEscape(h.Subject)
}

// letters chooses those of one reason, as the page Dead letters does.
func (h holdup) letters() string {
	return url.Values{"consumer": {h.Consumer}, "subject": {h.Subject}, "reason": {h.Error}, "whole": {"1"}}.Encode()
}

// Recovers reports whether nothing has to be done: the messages follow by themselves.
func (h holdup) Recovers() bool { return strings.HasPrefix(h.Command, "jetbox retry ") }

// Next is what to do. Where that ends with a look at one of the messages, a link says so.
func (h holdup) Next() (parts struct{ Text, Link string }) {
	parts.Text = h.Holdup.Next
	if i := strings.LastIndex(parts.Text, ". "); i > 0 && h.Example != "" && !h.Recovers() {
		parts.Text, parts.Link = parts.Text[:i+1], parts.Text[i+2:]
	}
	return parts
}

// Retry asks whether all messages that fail for this reason are to be tried now. It is nil for other things that hold messages up.
func (h holdup) Retry() *ask {
	if h.Example == "" {
		return nil
	}
	what := words.Count(h.Messages, "message", "messages")
	if h.Subject != "" {
		what += " of " + h.Subject
	}
	a := ask{
		ID: strconv.FormatUint(uint64(crc32.ChecksumIEEE([]byte(h.Key()))), 16), Of: what + ": " + h.What,
		To: ".", Do: "retry", Label: "Try now", Question: "Try " + what + " now?", Confirm: "Try now", Main: true,
		Text: "It counts as an attempt of each. Those that fail again wait again, or become dead letters if it was their last attempt.", Form: map[string]string{"consumer": h.Consumer, "error": h.Error},
	}
	if h.Check == holdups.HandlerWaits {
		a.Text = "Those that the handler does not take wait again. No attempt counts."
	}
	return &a
}

// retry gives all messages that fail for one reason their next attempt at once.
func (d *Dashboard) retry(v *visit) (answer, error) {
	chosen := operator.Retrying{Consumer: v.r.PostFormValue("consumer"), Error: v.r.PostFormValue("error")}
	if chosen.Error == "" {
		return answer{}, errIncomplete
	}
	defer d.cfg.Facts.Forget()
	n := 0
	for start := time.Now(); time.Since(start) < bulkFor; {
		did, err := operator.Retry(v.ctx(), d.db, v.who.Name, chosen, bulkBatch)
		if err != nil {
			return answer{}, err
		}
		n += did.Messages
		if chosen.After = did.Last; did.Last == uuid.Nil {
			break
		}
	}
	if n == 0 {
		return answer{}, &mistake{http.StatusConflict, "Nothing has changed: none of these messages waits for its next attempt, or the outbox no longer holds them."}
	}
	return answer{to: "./"}, nil
}

var anID = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// linked is a text in which each ID leads to its message. Root is the way to the first page.
func linked(root, text string) template.HTML {
	return template.HTML(anID.ReplaceAllString(template.HTMLEscapeString(text), `<a href="`+root+`messages/$0">$0</a>`))
}
