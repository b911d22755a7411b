package delivery

import (
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/job/failure"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// Run is the result of running a message.
type Run struct {
	// Finished is true if the result remains valid even if the transaction fails, in which case the handler is not
	// called again. This applies to external calls, and to messages that are refused without calling the handler.
	Finished  bool
	Result    *string // the handler's result as JSON
	Declined  bool    // the handler succeeded, but declined the request
	TooLate   bool    // the handler was not called, because the expiry time had passed
	Failure   error
	Log       string  // what the handler wrote to its log
	StoppedAt *string // the cursor that the handler saved, or nil if it saved none
	LateError string  // the error of a call whose answer had been committed, so that the answer counts instead

	Began time.Time     // when the handler was last called for this delivery; zero if it has not been called
	Took  time.Duration // this message's share of the duration of that call
}

// Succeed sets the result of a call. Unlike Finish, it does not make the result final, so the handler runs again if the transaction fails.
func (r *Run) Succeed(result *string) { r.Result, r.Failure = result, nil }

// Fail sets or replaces the error of a call. Unlike Finish, it does not make the error final.
func (r *Run) Fail(err error) { r.Failure = err }

// Reopen clears a final error, so that the handler runs again.
func (r *Run) Reopen() { r.Finished, r.Failure = false, nil }

// SetDeclined records whether the handler declined the request.
func (r *Run) SetDeclined(declined bool) { r.Declined = declined }

// NoteOutput records the log that a call has written and the cursor that it has saved.
func (r *Run) NoteOutput(log string, cursor *string) { r.Log, r.StoppedAt = log, cursor }

// Finish sets the final result of d's run.
func (d *Delivery) Finish(result *string, err error) {
	d.Finished, d.Result, d.Failure, d.TooLate = true, result, err, false
}

// FinishWithAnswer finishes d with the result of a committed answer. If the call has failed, its error and trace are kept for the history.
func (d *Delivery) FinishWithAnswer(result *string) {
	if verdict.IsAttempt(d.Failure) && !d.IsRefused() {
		d.Log, d.LateError = d.LogWithTrace(), deadletter.Text(verdict.Line(d.Failure.Error(), MaxReason))
	}
	d.Finish(result, nil)
}

// MaxLog is the number of bytes that are kept from the end of a log.
const MaxLog = 16 << 10

// LogWithTrace returns the handler's log followed by the trace of its failure, in a form that is valid in a Postgres text column.
func (r *Run) LogWithTrace() string {
	_, trace := failure.Describe(r.Failure)
	text := r.Log + trace
	return deadletter.Text(strings.ToValidUTF8(text[max(0, len(text)-MaxLog):], ""))
}

// Refuse makes d a dead letter without another attempt.
func (d *Delivery) Refuse(why error) { d.Finish(nil, verdict.Refuse(why)) }

// NoteCall records that a call for ds, which began at the given time, has just ended.
func NoteCall(ds []*Delivery, began time.Time) {
	took := time.Since(began) / time.Duration(len(ds))
	for _, d := range ds {
		d.Began, d.Took = began, took
	}
}
