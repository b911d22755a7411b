package doctor

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/migrations"
)

// look is one look at a database. Each row that its SQL returns is a finding: level, check, what was found, and the fix.
type look struct {
	what string // for a person who may not take it
	sql  string
}

// Examine looks at the server, at the session that conn is, and at jetbox's tables if their schema is the right one. What
// comes through a connection pooler cannot be trusted, so nothing else is looked at then.
func Examine(ctx context.Context, conn *pgx.Conn, cfg Config) (found []Finding, err error) {
	pooler, err := Pooler(ctx, conn)
	if err != nil {
		return nil, err
	}
	if pooler != nil {
		return []Finding{*pooler}, nil
	}
	schema := migrations.Check(ctx, conn)
	if schema != nil && !database.IsRowSecurity(schema) { // a look names the tables that have it
		found = append(found, Schema(conn, schema))
	}
	more, err := Postgres(ctx, conn, cfg, schema == nil)
	return append(found, more...), err
}

// Postgres looks at the server and the session that conn is, and with schema also at jetbox's tables.
func Postgres(ctx context.Context, conn *pgx.Conn, cfg Config, schema bool) ([]Finding, error) {
	var found findings
	found.encryption(conn)
	if err := found.clock(ctx, conn, cfg.Now); err != nil {
		return found, err
	}
	looks := serverLooks
	if schema {
		looks = slices.Concat(looks, schemaLooks)
	}
	if schema && len(cfg.Steps) > 0 {
		looks = append(looks, stepsLook)
	}
	if schema && len(cfg.Functions) > 0 {
		looks = append(looks, functionsLook)
	}
	if schema {
		if err := found.foreign(ctx, conn); err != nil {
			return found, err
		}
	}
	args := pgx.NamedArgs{"private": cfg.Private, "old": cmp.Or(cfg.OldTransaction, time.Minute), "steps": cfg.Steps, "functions": cfg.Functions, "roles": cfg.Roles}
	for _, l := range looks {
		more, err := database.Collect[Finding](ctx, conn, "doctor: "+l.what, `SELECT * FROM (`+l.sql+`) AS f (level, "check", found, fix)`, args)
		if f, is := Unseen(conn, l.what, err); is { // what this role may not see says nothing about the rest
			more, err = []Finding{f}, nil
		}
		if err != nil {
			return found, err
		}
		found = append(found, more...)
	}
	return found, nil
}

// foreign finds what an application has made among the tables of jetbox, as a login that is called jetbox does.
func (f *findings) foreign(ctx context.Context, conn *pgx.Conn) error {
	list, err := migrations.Foreign(ctx, conn)
	for _, name := range list {
		f.note(true, Warning, "foreign_object", name+" is not of jetbox, and stands in its schema: a later migration may need the name",
			"ALTER "+name+" SET SCHEMA public; then run jetbox migrate up")
	}
	return err
}

const backendSQL = `SELECT pg_backend_pid()`

// Pooler finds a connection pooler between this process and Postgres, or returns nil.
// Ask for it first: nothing else that a session is told through one can be trusted.
func Pooler(ctx context.Context, conn *pgx.Conn) (*Finding, error) {
	// pgx would prepare the statement, or want standard_conforming_strings: neither is sure yet.
	results, err := conn.PgConn().Exec(ctx, backendSQL).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("look for a connection pooler: %w", err)
	}
	if pid := string(results[0].Rows[0][0]); pid == fmt.Sprint(conn.PgConn().PID()) { // a pooler begins a connection with an ID of its own making
		return nil, nil
	}
	return &Finding{
		Error, "pooler", "a connection pooler, such as PgBouncer, is between jetbox and Postgres: locks, notifications and prepared statements get lost in it",
		"let DATABASE_URL name Postgres itself",
	}, nil
}

// encryption judges the connection itself: sslmode=prefer says yes to either.
func (f *findings) encryption(conn *pgx.Conn) {
	wire := conn.PgConn().Conn()
	_, encrypted := wire.(*tls.Conn)
	if remote, network := wire.RemoteAddr().(*net.TCPAddr); network {
		f.note(!encrypted && !remote.IP.IsLoopback(), Warning, "tls",
			"the connection to "+remote.IP.String()+" is not encrypted: who listens there reads every message",
			"write sslmode=verify-full and sslrootcert into DATABASE_URL")
	}
}

func (f *findings) clock(ctx context.Context, conn *pgx.Conn, now func() time.Time) error {
	if now == nil {
		now = time.Now
	}
	before := now()
	there, err := database.Clock(ctx, conn)
	skew := max(before.Sub(there), there.Sub(now()))
	f.note(err == nil && skew >= 2*time.Second, Warning, "clock_skew",
		fmt.Sprintf("this machine's clock and the database's are %s apart", skew.Round(time.Millisecond)), "run an NTP client on both machines")
	return err
}

// Unseen returns the finding about a look that the role may not take, if err says so.
func Unseen(conn *pgx.Conn, what string, err error) (f Finding, is bool) {
	if !database.IsForbidden(err) {
		return f, false
	}
	return Finding{Warning, "unseen", what + " cannot be looked at as role " + conn.Config().User, letOperate(conn)}, true
}

func letOperate(conn *pgx.Conn) string {
	return "GRANT jetbox_operator TO " + pgx.Identifier{conn.Config().User}.Sanitize()
}

// Schema is what migrations.Check has found, with what helps against it.
func Schema(conn *pgx.Conn, err error) Finding {
	f := Finding{Error, "schema", err.Error(), "jetbox migrate up, as the owner of the database"}
	switch {
	case database.IsForbidden(err):
		f.Fix = letOperate(conn)
	case strings.Contains(err.Error(), "use the newer jetbox"): // as migrations says: to go up leads nowhere
		f.Fix = "use the jetbox that migrated it, or a newer one, here and in every daemon"
	}
	return f
}
