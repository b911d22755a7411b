package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
	"github.com/jetboxhq/jetbox/internal/nats/streamplan"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/tables/history"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
	"github.com/jetboxhq/jetbox/outbox/internal/doorbell"
	"github.com/jetboxhq/jetbox/outbox/internal/lease"
	"github.com/jetboxhq/jetbox/outbox/internal/ownership"
	"github.com/jetboxhq/jetbox/outbox/internal/partitions"
	"github.com/jetboxhq/jetbox/outbox/internal/postgres"
	"github.com/jetboxhq/jetbox/outbox/internal/repair"
	"github.com/jetboxhq/jetbox/outbox/internal/subscription"
	"github.com/jetboxhq/jetbox/outbox/internal/turns"
)

// leader is a relay from its connections on: it waits for the lease, and while it has the lease it runs a pipeline for
// each declared stream. A stream that is in trouble holds up no other.
type leader struct {
	*Relay
	cfg RelayConfig // a copy, whose streams get the database's marks and the formerly imported subjects

	nc         *nats.Conn
	js         jetstream.JetStream
	lease      *lease.Lease
	bell       *doorbell.Doorbell
	conns      []*pgx.Conn
	streams    []*declared.Stream
	owner      *ownership.Owner
	giver      *turns.Giver
	upkeep     *upkeep
	scheduler  *scheduler
	paused     bool   // which the log has said
	sharedWith string // the last leader for which writeAsStandby has finished
	tried      bool   // the streams have the settings that are declared

	expiries history.Expiries // the expired jobs that have not been logged yet

	uncovered chan struct{} // the BRIN lacks rows
	waiting   chan struct{} // messages were recorded that wait for their turn
	outranked chan error    // the database is a copy
}

// lead connects, waits for the lease, and publishes until ctx is done or something breaks that concerns all streams.
func (l *leader) lead(ctx context.Context) (err error) {
	defer func() {
		if l.nc != nil {
			err = natsconn.Explain(l.nc, err)
		}
		postgres.Close(l.conns...)
		l.nc.Close() // does nothing if there is none
	}()
	conn, err := l.Open(ctx, "lease", nil)
	if err != nil {
		return err
	}
	if err := l.program.start(ctx, conn); err != nil {
		return err
	}
	if err := l.program.mayLead(ctx, conn); err != nil {
		return err
	}
	l.lease = &lease.Lease{Conn: conn, Owner: l.cfg.Owner, TTL: l.cfg.Lease}
	if err := l.connectNATS(ctx); err != nil {
		l.m.MeasureLag(ctx, conn, true) // it grows while no relay publishes
		return err
	}
	stopAnswering, err := l.answerCopies(ctx, conn) // the original is running even while its relays are paused, or between two leaders
	if err != nil {
		return err
	}
	err = l.acquire(ctx)
	if err == nil {
		err = stopAnswering() // otherwise this relay's own request would wait for it
	}
	if l.lease.Epoch > 0 { // even after an error: the server may have stopped just as the lease was acquired
		defer func() { _ = l.lease.Release(ctx.Err() == nil) }() // if the release fails, the lease expires
	}
	if err == nil {
		err = l.program.mayLead(ctx, conn) // a configuration may have been stored while this relay was waiting
	}
	if err != nil {
		return err
	}
	if l.lease.Unplanned {
		l.program.firstXID = 1 // keep all rules that have been changed in SQL, because this is not a deployment
	}
	l.m.Active.Set(1)
	defer l.m.Active.Set(0)
	if err := l.whileRenewing(ctx, l.takeStock); err != nil {
		return err
	}
	if _, _, err := l.lease.Renew(ctx, 0); err != nil { // it brings the rules that were just written
		return err
	}
	if l.lease.Rules.Load() == nil {
		return errors.New("jetbox.subject is locked, and the relay cannot guarantee ordering without reading its rules")
	}
	l.cfg.Logger.LogAttrs(ctx, slog.LevelInfo, "relay became the leader", slog.String("owner", l.cfg.Owner))
	l.health.recover("")
	return l.Run(ctx)
}

// warnOfPublications logs the publications whose subscribers will stop replicating when the inbox gets its next partition.
func (l *leader) warnOfPublications(ctx context.Context, conn *pgx.Conn) {
	list, err := database.Collect[struct{ Found, Fix string }](ctx, conn, "check the publications", database.FragilePublicationsSQL)
	if err != nil { // the relay works without this check
		l.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "could not check the publications", slog.Any("error", err))
	}
	for _, p := range list {
		l.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, p.Found, slog.String("fix", p.Fix))
	}
}

// connectNATS also finds out whether the streams can be made what is declared. It leaves them to the relay that leads.
func (l *leader) connectNATS(ctx context.Context) (err error) {
	var meanwhile sync.WaitGroup
	meanwhile.Go(func() { l.startup.Do(func() { l.warnOfPublications(ctx, l.lease.Conn) }) })
	l.nc, err = l.dial()
	meanwhile.Wait()
	if err != nil {
		return fmt.Errorf("connect to NATS: %w", err)
	}
	if l.js, err = streams.Open(l.nc, l.cfg.APIPrefix); err != nil {
		return fmt.Errorf("open JetStream: %w", err)
	}
	if l.cfg.Streams, err = streamplan.Mark(ctx, l.lease.Conn, l.cfg.Streams); err != nil {
		return err
	}
	if l.cfg.OwnBroker && !l.cfg.VerifyStreams {
		if err := ownership.DeleteOutdated(ctx, l.js, l.cfg.Streams); err != nil {
			return err
		}
		if err := streams.Probe(ctx, l.js, l.cfg.Streams); err != nil { // fail while still a standby, before a deployment stops the current leader
			return fmt.Errorf("set up the streams: %w", err)
		}
	}
	if l.cfg.VerifyStreams {
		err = streams.Ensure(ctx, l.js, l.cfg.Streams, true)
		l.connected = l.connected || err == nil
	} else {
		_, err = streamplan.Plan(ctx, l.lease.Conn, l.js, l.cfg.Streams, l.cfg.Logger)
	}
	// What else is wrong with one stream is its own pipeline's trouble.
	if errors.Is(err, streams.ErrConfig) || (err != nil && !l.nc.IsConnected()) {
		return fmt.Errorf("set up the streams: %w", err)
	}
	return nil
}

// Open opens a connection that lasts as long as the leader.
func (l *leader) Open(ctx context.Context, role string, params map[string]string) (*pgx.Conn, error) {
	conn, err := l.connect(ctx, role, params)
	if err == nil {
		l.conns = append(l.conns, conn)
	}
	return conn, err
}

// connect opens a connection that the caller closes.
func (l *leader) connect(ctx context.Context, role string, params map[string]string) (*pgx.Conn, error) {
	db, err := database.BeforeConnect(l.cfg.BeforeConnect).Apply(ctx, l.db)
	if err != nil {
		return nil, err
	}
	db.OnNotice = l.noticeExpiry(db.OnNotice)
	return postgres.Connect(ctx, db, role, params)
}

// connectTwo opens two connections concurrently. It returns both or neither.
func (l *leader) connectTwo(ctx context.Context, roleA string, paramsA map[string]string, roleB string, paramsB map[string]string) (a, b *pgx.Conn, err error) {
	var errB error
	var other sync.WaitGroup
	other.Go(func() { b, errB = l.connect(ctx, roleB, paramsB) })
	a, err = l.connect(ctx, roleA, paramsA)
	other.Wait()
	switch {
	case err == nil && errB == nil:
		return a, b, nil
	case err == nil:
		postgres.Close(a)
	case errB == nil:
		postgres.Close(b)
	}
	return nil, nil, cmp.Or(err, errB)
}

// whileRenewing calls do, and renews the lease meanwhile: over a slow link, do can take longer than a lease lasts, and two
// relays would take turns for ever.
func (l *leader) whileRenewing(ctx context.Context, do func(context.Context) error) error {
	g, ctx := errgroup.WithContext(ctx)
	renewing, done := context.WithCancel(ctx)
	g.Go(func() error {
		defer done()
		return do(ctx)
	})
	g.Go(func() error {
		for wait.Sleep(renewing, l.beatEvery()) {
			if _, _, err := l.lease.Renew(ctx, 0); err != nil {
				return wait.UnlessDone(ctx, err)
			}
		}
		return nil
	})
	return g.Wait()
}

// assemble opens the leader's connections, and creates the components that use them.
func (l *leader) assemble(ctx context.Context) error {
	conn, bell, err := l.connectTwo(ctx, "upkeep", nil, "doorbell", map[string]string{"idle_session_timeout": "5min"})
	if err != nil {
		return err
	}
	l.conns = append(l.conns, conn, bell)
	l.bell = doorbell.New(bell, l.cfg.FallbackPoll, l.m.Wakeup, l.lease.Wake)
	l.bell.CommitTime = l.lease.CommitTime
	if err := l.cfg.recordImports(ctx, conn); err != nil {
		return err
	}
	if !l.cfg.VerifyStreams {
		if l.cfg.Streams, err = streamplan.WithFormerImports(ctx, conn, l.cfg.Streams); err != nil {
			return err
		}
	}
	l.streams = declared.New(l.cfg.Streams)
	l.owner = &ownership.Owner{NC: l.nc, JS: l.js, Streams: l.streams, OwnBroker: l.cfg.OwnBroker, Log: l.cfg.Logger, Busy: l.health.fail}
	inUse := semaphore.NewWeighted(1)
	borrower := func(role string, params map[string]string) postgres.Borrower {
		open := func(ctx context.Context) (*pgx.Conn, error) { return l.connect(ctx, role, params) }
		return postgres.Borrower{Shared: conn, InUse: inUse, Open: open, Log: l.cfg.Logger}
	}
	l.giver = &turns.Giver{Conns: borrower("turns", postgres.ReaderSettings), JS: l.js, Streams: l.streams, Standby: l.cfg.PublishAfterStandby, Waiting: l.waiting, Log: l.cfg.Logger, Rules: &l.lease.Rules}
	l.upkeep = &upkeep{
		conn: conn, inUse: inUse, js: l.js, cfg: l.cfg, m: l.m, streams: l.streams, owner: l.owner,
		settings: &settings{program: l.program, leader: l.cfg.Owner, conn: conn, log: l.cfg.Logger},
		losses:   repair.Losses{JS: l.js, OwnBroker: l.cfg.OwnBroker, Log: l.cfg.Logger, Metrics: l.m},
		comparison: &repair.Comparison{
			Conn: conn, JS: l.js, Retention: l.cfg.Retention, Grace: l.cfg.ConfirmGrace, Moves: !l.cfg.VerifyStreams, OwnBroker: l.cfg.OwnBroker, Log: l.cfg.Logger, Metrics: l.m,
			Elected: time.Now(),
		},
		keeper: partitions.NewKeeper(conn, l.cfg.Retention, l.cfg.Logger),
		atRest: l.atRest, rules: l.lease.Rules.Load, uncovered: l.uncovered, waiting: l.waiting, obsolete: make(chan struct{}, 1),
	}
	l.scheduler = &scheduler{conns: borrower("schedules", nil), program: l.program, obsolete: l.upkeep.obsolete, waiting: l.waiting, log: l.cfg.Logger}
	return nil
}

// takeStock finds out whether the database has moved, and which streams there are, and gives them their subjects.
func (l *leader) takeStock(ctx context.Context) error {
	if err := l.assemble(ctx); err != nil {
		return err
	}
	conn := l.upkeep.conn
	// The relay of a copied database counts as healthy while it waits for the original's relay to stop. Otherwise a deployment would
	// never stop the original's relay.
	if err := repair.CheckCopy(ctx, conn, l.js, l.cfg.Streams, l.cfg.Logger, l.health.recoverAll); err != nil {
		return err
	}
	if err := l.owner.DeleteStale(ctx, conn, l.cfg.Streams); err != nil {
		return err
	}
	lineage := repair.Lineage{Streams: l.streams, Epoch: l.lease.Epoch, Log: l.cfg.Logger, Metrics: l.m}
	if err := lineage.Check(ctx, conn); err != nil {
		return err
	}
	if _, err := l.answerCopies(ctx, conn); err != nil {
		return err
	}
	if err := streams.OwnerOf(l.cfg.Streams[0]).Lead(ctx, conn, l.nc, l.connectForCopies, l.outranked); err != nil {
		return err
	}
	if !l.cfg.VerifyStreams {
		if err := l.owner.Arrange(ctx, conn, l.connected); err != nil {
			return err
		}
		l.connected = true
	}
	if err := subscription.Declare(ctx, conn, l.cfg.subscribedStreams()); err != nil {
		return err
	}
	return l.upkeep.settings.writeRules(ctx)
}

// Run ends when ctx is done or an operator pauses the relay, or at the first error that concerns all streams.
func (l *leader) Run(ctx context.Context) error {
	work, cancel := wait.Drain(ctx, l.cfg.DrainTimeout)
	defer cancel()
	g, work := errgroup.WithContext(work)
	reading, stopReading := context.WithCancel(work)
	defer context.AfterFunc(ctx, stopReading)()
	beating, stopBeating := context.WithCancel(work)
	due := make(chan struct{}, 1)
	g.Go(func() error {
		defer stopBeating()
		pipelines, work := errgroup.WithContext(work)
		for _, s := range l.streams {
			pipelines.Go(func() error { return l.publishTo(reading, work, s) })
		}
		return pipelines.Wait()
	})
	g.Go(func() error { return l.beat(beating, due, stopReading) })
	if l.cfg.Lead != nil {
		g.Go(func() error { return l.cfg.Lead(beating, l.lease.Epoch) })
	}
	g.Go(func() error { return l.logExpiries(beating) })
	g.Go(func() error { return l.watch(beating) })
	g.Go(func() error { return natsconn.Watch(beating, l.nc) })
	g.Go(func() error { return wait.Silence(beating, "Postgres", l.lease.Ping) })
	g.Go(func() error { return l.bell.Run(reading) })
	g.Go(func() error {
		if err := l.upkeep.exclusively(reading, func() error { return l.upkeep.settings.writeSchedules(reading) }); err != nil {
			return wait.UnlessDone(reading, err)
		}
		g.Go(func() error { return l.scheduler.Run(reading, due) })
		return l.upkeep.Run(reading)
	})
	g.Go(func() error {
		if err := l.upkeep.perform(reading, &duty{name: retryStreamlessTask, do: l.upkeep.retryStreamless}); err != nil {
			return wait.UnlessDone(reading, err)
		}
		return l.giver.Run(reading)
	})
	for _, s := range l.cfg.Subscriptions {
		g.Go(func() error {
			l.subscribe(reading, s)
			return nil
		})
	}
	return g.Wait()
}

// watch ends the leader's work as soon as its connection is lost: acks of what was in flight will not come. It also stops the
// leader if its database turns out to be a copy.
func (l *leader) watch(ctx context.Context) error {
	lost := l.nc.StatusChanged(nats.RECONNECTING, nats.CLOSED)
	defer l.nc.RemoveStatusListener(lost)
	if l.nc.IsConnected() {
		select {
		case <-lost:
		case err := <-l.outranked:
			return err
		case <-ctx.Done():
			return nil
		}
	}
	return errors.New("the connection to NATS was lost")
}

// beatEvery leaves room for two renewals that fail.
func (l *leader) beatEvery() time.Duration { return min(l.cfg.Lease/3, time.Second) }

// beat renews the lease, and passes on that a scheduled message is due, or that the relay is to pause. At rest it
// renews the lease once in FallbackPoll, or when a message is due.
func (l *leader) beat(ctx context.Context, due chan<- struct{}, pause func()) error {
	var next time.Time
	for wait.Sleep(ctx, l.beatEvery()) {
		var rest time.Duration
		if l.atRest() {
			if time.Now().Before(next) && l.lease.Rests() { // after Wake, the lease has its normal duration and must be renewed
				continue
			}
			rest = l.cfg.FallbackPoll + l.cfg.Lease
		}
		left, paused, err := l.lease.Renew(ctx, rest)
		if err != nil {
			return wait.UnlessDone(ctx, err)
		}
		next = time.Time{}
		if rest > 0 {
			next = time.Now().Add(min(left, l.cfg.FallbackPoll))
		}
		if paused {
			pause()
		}
		if left <= 0 {
			wait.Signal(due)
		}
	}
	return nil
}

// atRest reports whether the relay has published nothing for so long that the maintenance tasks have checked twice for lost messages.
func (l *leader) atRest() bool {
	const quiet = 2*lookEvery + time.Second
	return l.bell.Idle(quiet) && !declared.AnyBehind(l.streams) && !declared.AnyRefilled(l.streams, quiet)
}
