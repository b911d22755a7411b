package transact

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

var (
	errNoConnections = &pgconn.PgError{Code: "53300"}
	errReadOnly      = &pgconn.PgError{Code: "25006"}
)

func TestPostgres_LogsAShortageOfConnectionsOncePerMinute(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		p := Postgres{Log: slog.New(slog.NewTextHandler(&log, nil))}
		for range 90 {
			p.NoteOutage(errNoConnections)
			p.NoteOutage(nil)
			time.Sleep(time.Second)
		}
		p.NoteOutage(errNoConnections)
		p.NoteOutage(errReadOnly)
		for text, want := range map[string]int{errNoConnections.Code: 2, "available again": 2, errReadOnly.Code: 1} {
			if got := strings.Count(log.String(), text); got != want {
				t.Errorf("%q was logged %d times, want %d", text, got, want)
			}
		}
	})
}

func TestPostgres_ExpectsWritesToSucceedDuringAShortageOfConnections(t *testing.T) {
	t.Parallel()
	for err, want := range map[error]bool{errNoConnections: false, errReadOnly: true} {
		p := Postgres{Log: slog.New(slog.DiscardHandler)}
		p.NoteOutage(err)
		if got := p.MayRejectWrites(); got != want {
			t.Errorf("MayRejectWrites = %t after %v", got, err)
		}
	}
}
