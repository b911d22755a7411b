package integration_test

import (
	"net/url"
	"path/filepath"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/lab/proxy"
)

// The slowest periodic tasks run once a minute, so the test counts transactions over whole minutes. It counts them at a
// proxy, because the transaction statistics of Postgres include autovacuum. The count is higher in the minute in which
// a task runs for the first time, because the task has to prepare its statements.
func TestUp_ThreeIdleProcessesAskPostgresLessThanOnceASecond(t *testing.T) {
	t.Parallel()
	l := newBareLab(t)
	l.exec(handlerSQL)
	l.write(`worker: {handlers: [{subject: jobs.x, sql: app.handle}]}`)
	link := l.proxyPostgres()
	for _, name := range []string{"a", "b", "c"} {
		l.start("up", name, "", "--data-dir", filepath.Join(l.dir, name))
	}
	l.exec(`SELECT jetbox.enqueue('jobs.x', '{"n": 1}')`)
	l.eventually(6, `SELECT count(*) FROM jetbox.daemon WHERE details ->> 'trouble' IS NULL`)
	l.eventually(1, `SELECT count(*) FROM app.effect`)
	l.eventually(1, `SELECT count(*) FROM jetbox.relay_lease WHERE rests_until > now() AND expires_at < now()`)

	for range 4 {
		before := link.Transactions()
		time.Sleep(time.Minute)
		n := link.Transactions() - before
		t.Logf("%d transactions in a minute", n)
		if n > 0 && n < 60 {
			return
		}
	}
	t.Error("want fewer than 60 transactions in a minute")
}

// proxyPostgres makes the daemons that start from now on reach Postgres through the returned proxy. Unlike pg_stat_database, the proxy
// does not count the transactions that idle sessions run internally when other tests change their schemas.
func (l *lab) proxyPostgres() *proxy.Proxy {
	l.t.Helper()
	database, err := url.Parse(l.url)
	if err != nil {
		l.t.Fatal(err)
	}
	link, addr := l.proxyTo(database.Host)
	database.Host = addr
	l.url = database.String()
	return link
}
