package doctor

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/migrations"
)

// look is a check in SQL. Each row that it returns is a finding, with the columns level, check, found and fix.
type look struct {
	what string // a description of the check, used in the warning if the role lacks the privileges to run it
	sql  string
}

// Examine checks the server, the session of conn and, if the schema version is right, jetbox's tables.
func Examine(ctx context.Context, conn *pgx.Conn, cfg Config) ([]Finding, error) {
	shared, err := database.SharesSession(ctx, conn)
	if err != nil {
		return nil, err
	}
	var found findings
	found.note(shared, Note, "pooler", "DATABASE_URL points to a connection pooler in transaction mode, which works only for workers, the API and commands",
		"give jetbox relay, jetbox up and jetbox migrate a URL that points directly to Postgres, or to a pooler in session mode")
	schema := migrations.Check(ctx, conn)
	// An error caused by row level security is skipped here, because a later check lists the affected tables.
	if schema != nil && !database.IsRowSecurity(schema) {
		found = append(found, Schema(conn, schema))
	}
	more, err := Postgres(ctx, conn, cfg, schema == nil)
	return append(found, more...), err
}

// Postgres checks the server and the session of conn. If schema is true, it also checks jetbox's tables.
func Postgres(ctx context.Context, conn *pgx.Conn, cfg Config, schema bool) ([]Finding, error) {
	var found findings
	found.encryption(conn)
	if err := found.clock(ctx, conn, cfg.Now); err != nil {
		return found, err
	}
	looks := serverLooks
	if schema {
		looks = slices.Concat(looks, schemaLooks)
		if len(cfg.Functions)+len(cfg.Steps) > 0 {
			looks = append(looks, stepsLook, functionsLook)
		}
		if err := found.foreign(ctx, conn); err != nil {
			return found, err
		}
	}
	args := pgx.NamedArgs{"private": cfg.Private, "old": cmp.Or(cfg.OldTransaction, time.Minute), "steps": cfg.Steps, "functions": cfg.Functions, "roles": cfg.Roles}
	for _, l := range looks {
		more, err := database.Collect[Finding](ctx, conn, "doctor: "+l.what, `SELECT * FROM (`+l.sql+`) AS f (level, "check", found, fix)`, args)
		if f, is := Unseen(conn, l.what, err); is { // a missing privilege does not affect the other checks
			more, err = []Finding{f}, nil
		}
		if err != nil {
			return found, err
		}
		found = append(found, more...)
	}
	return found, nil
}

// foreign reports application objects in the jetbox schema. They end up there if the application's role is named jetbox.
func (f *findings) foreign(ctx context.Context, conn *pgx.Conn) error {
	list, err := migrations.Foreign(ctx, conn)
	for _, name := range list {
		f.note(true, Warning, "foreign_object", name+" is in the jetbox schema but does not belong to jetbox: a later migration may need its name",
			"ALTER "+name+" SET SCHEMA public; then run jetbox migrate up")
	}
	return err
}

// encryption checks the actual connection instead of its settings, because sslmode=prefer allows both TLS and plain text.
func (f *findings) encryption(conn *pgx.Conn) {
	wire := conn.PgConn().Conn()
	_, encrypted := wire.(*tls.Conn)
	if remote, network := wire.RemoteAddr().(*net.TCPAddr); network {
		f.note(!encrypted && !remote.IP.IsLoopback(), Warning, "tls",
			"the connection to "+remote.IP.String()+" is not encrypted, so an eavesdropper can read every job",
			"add sslmode=verify-full and sslrootcert to DATABASE_URL")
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
		fmt.Sprintf("the clocks of this machine and the database server are %s apart", skew.Round(time.Millisecond)), "run an NTP client on both machines")
	return err
}

// Unseen returns a finding if err means that the role lacks the privileges for a check.
func Unseen(conn *pgx.Conn, what string, err error) (f Finding, is bool) {
	if !database.IsForbidden(err) {
		return f, false
	}
	return Finding{Warning, "unseen", what + " cannot be checked as role " + conn.Config().User, letOperate(conn)}, true
}

func letOperate(conn *pgx.Conn) string {
	return "GRANT jetbox_operator TO " + pgx.Identifier{conn.Config().User}.Sanitize()
}

// Schema converts an error from migrations.Check to a finding with the appropriate fix.
func Schema(conn *pgx.Conn, err error) Finding {
	f := Finding{Error, "schema", err.Error(), "jetbox migrate up (run it as the user that installs jetbox)"}
	switch {
	case database.IsForbidden(err):
		f.Fix = letOperate(conn)
	case errors.Is(err, database.ErrNewerSchema):
		f.Fix = "upgrade this binary and every daemon to the jetbox release that migrated the database, or to a newer release"
	}
	return f
}
