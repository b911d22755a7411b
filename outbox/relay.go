package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
)

// Relay publishes the messages in the outbox of one database.
type Relay struct {
	db      *pgx.ConnConfig
	dial    Dialer
	cfg     RelayConfig
	m       *metrics.Relay
	health  *health
	program program
	startup sync.Once // for the warnings that are logged once

	connected bool // at least once, to streams as they are declared
}

// Errors of [Relay.Ready].
var (
	// ErrStarting is returned before the first connection.
	ErrStarting = errors.New("outbox: relay is starting")
	// ErrSubscription is wrapped in the returned error if the relay is publishing, but a subscription is not reading.
	ErrSubscription = errors.New("subscription")
)

// NewRelay returns a relay for the database that db describes. db must point to the primary, either directly or through a pooler in
// session mode. If several relays are running, one is elected leader and the others are standbys.
func NewRelay(db *pgx.ConnConfig, dial Dialer, cfg RelayConfig) (*Relay, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("outbox: invalid relay configuration: %w", err)
	}
	r := &Relay{db: db, dial: dial, cfg: cfg, m: metrics.New(), health: &health{log: cfg.Logger}, program: newProgram(cfg)}
	r.health.fail("", ErrStarting)
	return r, r.m.Register(cfg.Metrics)
}

// Run publishes until ctx is done, then finishes the batches in flight and returns nil. While Postgres or NATS is away
// it tries again every few seconds, and gives up no message. It returns an error only if it cannot recover by itself.
func (r *Relay) Run(ctx context.Context) (end error) {
	defer func() { r.health.fail("", cmp.Or(end, errors.New("outbox: relay has stopped"))) }()
	for pause := newPause(); ; {
		began := time.Now()
		l := &leader{Relay: r, cfg: r.cfg, uncovered: make(chan struct{}, 1), waiting: make(chan struct{}, 1), outranked: make(chan error, 1)}
		err := l.lead(ctx)
		healthy := r.Ready(ctx) == nil
		// A configuration error is fatal only at startup. If it appears later, an operator is probably in the middle of a change.
		fatal := (errors.Is(err, streams.ErrConfig) || errors.Is(err, database.ErrPooler) || database.IsRefused(err)) && !r.connected || database.Code(err) == nameIsTaken
		if fatal || ctx.Err() != nil {
			return wait.UnlessDone(ctx, fmt.Errorf("outbox: %w", err))
		}
		if err != nil && !r.health.pauseAfter(ctx, "", err, pause, healthy || time.Since(began) > pause.MaxInterval) {
			return nil
		}
	}
}

// Ready returns nil while the relay is publishing or is a standby for the leader, and otherwise the reason why it cannot work. It
// also returns an error, which wraps [ErrSubscription], while a subscription is not reading.
func (r *Relay) Ready(context.Context) error {
	return cmp.Or(r.health.err(), joinErrors(&r.health.subscriptions))
}
