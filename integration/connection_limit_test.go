package integration_test

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestDaemons_TakeHalfOfALowConnectionLimit(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for _, verb := range []string{"up", "worker"} {
		t.Run(verb, func(t *testing.T) {
			t.Parallel()
			l := newLab(t)
			if verb == "worker" {
				l.start("relay", "relay", testenv.NATSURL(t))
			}
			role := "small_" + strings.ToLower(l.stream)
			l.exec(`CREATE ROLE ` + role + ` LOGIN PASSWORD 'secret' CONNECTION LIMIT 20 IN ROLE jetbox_relay, jetbox_worker, jetbox_api;
				GRANT USAGE ON SCHEMA app TO PUBLIC; GRANT INSERT ON app.effect TO PUBLIC;
				CREATE FUNCTION app.dawdle() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.02); RETURN NEW; END';
				CREATE TRIGGER dawdle BEFORE INSERT ON app.effect FOR EACH ROW EXECUTE FUNCTION app.dawdle()`)
			t.Cleanup(func() { l.exec(`DROP ROLE ` + role) })
			u, err := url.Parse(l.url)
			if err != nil {
				t.Fatal(err)
			}
			u.User = url.UserPassword(role, "secret")
			l.url, l.env = u.String(), []string{"JETBOX_DATA_DIR=" + filepath.Join(l.dir, "data")}
			p := l.start(verb, verb, testenv.NATSURL(t))
			l.exec(`INSERT INTO jetbox.outbox (subject, payload) SELECT $1, json_build_object('n', i) FROM generate_series(1, 300) i`, l.prefix+".x")

			over, samples := 0, 0
			testenv.Eventually(t, "the jobs to finish", func() bool {
				if samples++; l.count(`SELECT count(*) FROM pg_stat_activity WHERE usename = $1`, role) > 10 {
					over++
				}
				return l.count(`SELECT count(*) FROM app.effect`) == 300
			})
			log, err := os.ReadFile(p.Log)
			if n := strings.Count(string(log), "low connection limit"); err != nil || n != 1 {
				t.Errorf("the choice was logged %d times, %v, want once", n, err)
			}
			if over > samples/20 { // Postgres lists a closed connection for a moment
				t.Errorf("the process had more than 10 connections in %d of %d samples", over, samples)
			}
		})
	}
}
