package verdict

import (
	"errors"
	"slices"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Outage is a failure of Postgres itself, which does not count as a failed attempt. If it occurs during the COMMIT, the
// transaction may have been committed.
type Outage struct {
	error
	Lost   bool // the connection was lost
	Blames bool // if this outage occurs every time a message runs, that message is considered its cause
	Local  bool // the error may be specific to this transaction's handlers, rather than a failure of Postgres
}

func (o *Outage) Unwrap() error { return o.error }

// AsOutage wraps an error from the worker's own SQL in an Outage. It returns nil if err is nil.
func AsOutage(err error) error {
	if err == nil {
		return nil
	}
	return &Outage{error: err}
}

// OutageOf returns an Outage for the error that ended a transaction, or nil if Postgres is not at fault. lost reports
// whether the connection was lost, and writable reports whether it still accepts writes.
func OutageOf(err error, lost bool, writable func() bool) *Outage {
	if errors.Is(err, ErrTimeout) || errors.Is(err, ErrCancelled) || !lost && !transient(err) && !ours(err) {
		return nil
	}
	code, byHandler := database.Code(err), !lost && (!errors.Is(err, ErrRecord) || Is[CommitError](err))
	// A handler can get these errors from another server or from its own temporary files, or can raise them itself.
	local := byHandler && passes(err) && (code != readOnly || writable())
	return &Outage{err, lost, !passes(err) && !ours(err), local}
}

// BreaksTransaction reports whether a call that failed with err has made its transaction unusable, even after a
// rollback to a savepoint.
func BreaksTransaction(err error) bool {
	return errors.Is(err, ErrAbandoned) || errors.Is(err, ErrCancelled) || transient(err)
}

// ErrRecord wraps errors from the statements that record the outcome after the handlers have run.
var ErrRecord = errors.New("record the outcome and commit")

// CommitError wraps an error returned by the COMMIT statement itself. The inbox's tables have no deferred triggers or
// constraints, so if a deferred trigger or constraint fails, a handler has caused the failure.
type CommitError struct{ Err error }

func (e CommitError) Error() string { return e.Err.Error() }
func (e CommitError) Unwrap() error { return e.Err }

// transient reports whether a transaction that failed with err may succeed if it is retried later.
func transient(err error) bool {
	code := database.Code(err)
	switch {
	case code == "":
		return false
	case passes(err), database.IsStale(err), code == "57P01": // the server is shutting down, or an administrator has terminated the session
		return true
	case code == "08001", code == "08006": // Postgres has no connection to another server, such as that of a foreign table
		return false
	case code == "53400", code == "58P01": // a configured limit was exceeded, or a file is missing: retrying does not help
		return false
	}
	return slices.Contains([]string{"08", "53", "58"}, code[:2]) // connection exception, insufficient resources, system error
}

// passes reports whether err is a transient error that no message can have caused.
func passes(err error) bool {
	return slices.Contains([]string{
		"40001", "40P01", // serialization failure, deadlock
		readOnly,
		"53100", "53300", // the disk is full, too many connections
		"57P02", "57P03", "57P05", // crash of another session, server starting up, idle session timeout
	}, database.Code(err))
}

// ours reports whether err comes from the inbox's own statements and is unrelated to any message: a missing privilege, a
// missing or unwritable table, or a cancelled statement. After such an error, messages wait until an operator has fixed
// the cause.
func ours(err error) bool {
	code, classes := database.Code(err), []string{"0A", "3F", "42", "55", "57"}
	if Is[CommitError](err) {
		classes = []string{"57"}
	}
	return errors.Is(err, ErrRecord) && code != "" && slices.Contains(classes, code[:2])
}

// readOnly is the SQLSTATE for a write on a standby, such as a former primary after a failover.
const readOnly = "25006"

// NeedsNewConnections reports whether err can only be fixed by reconnecting. There are two such cases: the primary has
// become a standby although its connections still look healthy, or an ALTER TABLE has invalidated the prepared
// statements of every connection.
func NeedsNewConnections(err error) bool {
	if o, ok := errors.AsType[*Outage](err); ok && o.Local {
		return false
	}
	return database.Code(err) == readOnly || database.IsStale(err)
}
