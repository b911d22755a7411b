package delivery

import "time"

// plan is what the worker has decided about a delivery before it runs. Several packages make these decisions, so the fields can only be
// changed through methods.
type plan struct {
	hold        hold
	alone       bool
	passedOn    bool
	withoutRule bool
	mayBeEarly  bool
	checkedAt   time.Time
	broken      int // how many consecutive transactions lost their Postgres connection while running this delivery
}

// hold is the worker's own reason for not starting a message.
type hold int

const (
	notHeld       hold = iota
	heldInQueue        // the queue has given up the message, or its turn
	heldBySuspect      // another crash suspect is running
)

// Hold keeps the message from starting. Its next transaction parks it in Postgres, unless the job has already ended.
func (p *plan) Hold() { p.hold = max(p.hold, heldInQueue) }

// HoldBehindSuspect is like Hold, for a message that is waiting for another crash suspect. Its next turn is delayed, because it would
// otherwise keep taking the turns of the messages behind it.
func (p *plan) HoldBehindSuspect() { p.hold = heldBySuspect }

// MustWait reports whether the worker has decided not to start the message.
func (p *plan) MustWait() bool { return p.hold != notHeld }

// StandsAside reports whether d is on hold for a reason that Postgres does not track. It then returns its turn and its rate limit token,
// and is checked again after its outcome's delay.
func (d *Delivery) StandsAside() bool {
	return d.hold == heldBySuspect || d.NeedsPolling && !d.Finished
}

// Isolate gives the message a transaction of its own, and so a batch of its own.
func (p *plan) Isolate() { p.alone = true }

// IsIsolated reports whether the message is waiting for a transaction of its own.
func (p *plan) IsIsolated() bool { return p.alone }

// PassOn prepares the delivery to move from the queue of batches to the queue of external calls. It also has the effect of CheckIfEarly,
// because another copy of the message may start while this delivery is queued.
func (p *plan) PassOn() { p.alone, p.passedOn, p.mayBeEarly = false, true, true }

// WasPassedOn reports whether the delivery has moved to the queue of external calls.
func (p *plan) WasPassedOn() bool { return p.passedOn }

// DropRule prepares the delivery to be queued again after its rule has been removed. It also has the effect of CheckIfEarly, because
// another copy of the message may start while this delivery is queued.
func (p *plan) DropRule() { p.withoutRule, p.mayBeEarly = true, true }

// IsWithoutRule reports whether the message has a turn although no rule limits its key, so that the queue has to preserve the key's order.
func (p *plan) IsWithoutRule() bool { return p.withoutRule }

// CheckIfEarly makes the next transaction check whether the message is running on another worker, and whether its retry is due.
func (p *plan) CheckIfEarly() { p.mayBeEarly = true }

// MayBeEarly reports whether the check that CheckIfEarly requests is still needed. Screen clears the request.
func (p *plan) MayBeEarly() bool { return p.mayBeEarly }

// CheckValid is how long after its check a job may start without being checked again. A cancellation waits until 100 ms after the latest
// check ahead (migrations/functions/ahead.sql), which leaves time for the call to reach its handler.
const CheckValid = 80 * time.Millisecond

// NoteCheck records when the message's history was loaded.
func (p *plan) NoteCheck(at time.Time) { p.checkedAt = at }

// DropCheck invalidates the message's check, so that it has to be checked again before it starts.
func (p *plan) DropCheck() { p.checkedAt = time.Time{} }

// CheckedAt returns the time that NoteCheck has recorded.
func (p *plan) CheckedAt() time.Time { return p.checkedAt }

// IsChecked reports whether the message may start without another check.
func (p *plan) IsChecked() bool { return time.Since(p.checkedAt) <= CheckValid }

// maxBroken is how many consecutive transactions must lose their connection while running a message before the message is
// blamed for it.
const maxBroken = 3

// CountBroken notes that a transaction lost its connection while running the message.
func (p *plan) CountBroken() { p.broken++ }

// MarkSuspect notes that an earlier attempt may have crashed a worker or broken its connection.
func (p *plan) MarkSuspect() { p.broken = max(p.broken, maxBroken-1) }

// BreaksPostgres reports whether the message is considered the cause of the lost connections.
func (p *plan) BreaksPostgres() bool { return p.broken >= maxBroken }

// IsSuspect reports whether the message will be blamed if the worker crashes or loses its Postgres connection during its next
// run. A worker runs only one suspect at a time, so that a message that crashes the worker does not use up the attempts
// of another message.
func (p *plan) IsSuspect() bool { return p.broken >= maxBroken-1 }
