package inbox_test

import (
	"context"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
)

// replicated is an env on a primary of its own, with a synchronous standby that is away
// once stall has been called: until resume, every COMMIT waits for it.
type replicated struct{ *env }

func newReplicated(t *testing.T) *replicated {
	t.Helper()
	p := testenv.OwnPostgres(t, t.TempDir())
	cfg, err := pgxpool.ParseConfig(p.URL())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := migrations.Up(t.Context(), cfg.ConnConfig); err != nil {
		t.Fatal(err)
	}
	db, err := pgxpool.NewWithConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	e := newEnvIn(t, db, jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy})
	return &replicated{e}
}

// stall returns once a COMMIT waits. The sessions know the setting before the process that makes it count.
func (r *replicated) stall() {
	r.standby("'away'")
	testenv.Eventually(r.t, "a COMMIT to wait", func() bool {
		ctx, cancel := context.WithTimeout(r.t.Context(), 200*time.Millisecond)
		defer cancel()
		_, err := r.db.Exec(ctx, `SELECT pg_logical_emit_message(true, 'test', '')`)
		return err != nil
	})
}

func (r *replicated) resume() { r.standby("DEFAULT") }

func (r *replicated) standby(name string) {
	r.t.Helper()
	r.exec(`ALTER SYSTEM SET synchronous_standby_names = ` + name)
	r.exec(`SELECT pg_reload_conf()`)
	testenv.Eventually(r.t, "the setting", func() bool {
		return (query[string](r.env, `SHOW synchronous_standby_names`) == "") == (name == "DEFAULT")
	})
}

// waiting says whether a worker's COMMIT waits for the standby.
func (r *replicated) waiting() bool {
	return query[int](r.env, `SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query = 'COMMIT'`) > 0
}

// A COMMIT that stops waiting is visible on the primary alone. After a failover it has never
// been, and its message must still be there.
func TestWorker_AcknowledgesADuplicateOnlyOnceTheStandbyHasIt(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	r := newReplicated(t)
	r.start(r.config(), r.effect("n"))
	r.publish("n", "")
	r.eventuallySettled()
	r.stall()
	id := uuid.Must(uuid.NewV7())
	interrupted := make(chan error, 1)
	go func() {
		_, err := r.db.Exec(t.Context(), `INSERT INTO jetbox.inbox (message_id, consumer, day, subject)
			VALUES ($1, 'w', (now() AT TIME ZONE 'UTC')::date, 'n')`, id)
		interrupted <- err
	}()
	testenv.Eventually(t, "an INSERT that waits", func() bool {
		return query[int](r.env, `SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT%'`) > 0
	})
	r.exec(`SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'`)
	if err := <-interrupted; err != nil {
		t.Fatal(err)
	}
	r.wantCount(1, "rows on the primary", `SELECT count(*) FROM jetbox.inbox WHERE message_id = $1`, id)
	r.publish("n", "", withID(id))
	testenv.Eventually(t, "the worker's COMMIT to wait", r.waiting)
	if r.stored() != 1 {
		t.Error("the message was acknowledged before the standby had its ID")
	}
	r.resume()
	r.eventuallySettled()
	r.wantCount(0, "effects", `SELECT count(*) FROM effect WHERE message_id = $1`, id)
}

func TestRun_LeavesToTheServerWhatWaitsForAStandby(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	r := newReplicated(t)
	cfg := r.config()
	cfg.DrainTimeout = 100 * time.Millisecond
	stop := r.start(cfg, r.effect("n"))
	r.publish("n", "")
	r.eventuallySettled()
	r.stall()
	r.publish("n", "")
	testenv.Eventually(t, "a COMMIT that waits", r.waiting)
	stop()
	for range 10 { // in which pgx asks the server to end the wait
		if time.Sleep(100 * time.Millisecond); !r.waiting() {
			t.Fatal("the COMMIT no longer waits for the standby")
		}
	}
	r.wantCount(1, "effects while the standby is away", `SELECT count(*) FROM effect`)
	r.resume()
	r.start(r.config(), r.effect("n"))
	r.eventuallySettled()
	r.wantEffects(2)
}

// Whoever has set it, an acknowledged message must not vanish with a crash of Postgres.
func TestWorker_CommitsDurablyWhateverItsRoleHasSet(t *testing.T) {
	t.Parallel()
	for _, setting := range []string{"off", "local"} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			c := newCast(t)
			c.exec(`ALTER ROLE ` + c.worker.Config().ConnConfig.User + ` SET synchronous_commit = ` + setting)
			c.exec(`
				CREATE TABLE seen (setting text);
				CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS
					$$ BEGIN INSERT INTO public.seen VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$;
				CREATE CONSTRAINT TRIGGER see AFTER INSERT ON jetbox.inbox DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION see()`)
			c.function("f", "", "")
			c.startOn(c.worker, c.dial, c.config(), inbox.SQLFunctionAs(c.app, c.subject("f"), "public.f"))
			c.publish("f", "1")
			c.eventuallySettled()
			if got := query[string](c.env, `SELECT string_agg(setting, ',') FROM seen`); got != "on" {
				t.Errorf("synchronous_commit at COMMIT = %s, want on", got)
			}
		})
	}
}
