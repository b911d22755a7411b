package fleet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// complaints holds the number of members that cannot reach the server that was announced in the given leader epoch.
type complaints struct {
	epoch int64
	n     int
}

// probation is a period after an election that matters only if members were unable to reach the previous leader. If a
// member reports during this period that the new leader is unreachable too, the new leader never steps down for being
// unreachable. If no member does, the usual rule for stepping down applies afterwards.
const probation = time.Minute

// announceSQL publishes the address of this process's server in jetbox.broker. It returns no row if a newer leader has been
// elected. Otherwise it returns whether any member was unable to reach the previous leader.
const announceSQL = `
WITH announced AS (
	INSERT INTO jetbox.broker AS b (epoch, locked_epoch, owner, url, token, certificate)
	SELECT epoch, epoch, owner, $2, $3, $4 FROM jetbox.relay_lease WHERE epoch = $1
	ON CONFLICT (only_one) DO UPDATE
	SET epoch = excluded.epoch, locked_epoch = excluded.epoch, owner = excluded.owner, url = excluded.url,
		token = excluded.token, certificate = excluded.certificate, cut_off = '{}'
	WHERE b.epoch < excluded.epoch
	RETURNING epoch)
SELECT EXISTS (SELECT FROM jetbox.broker WHERE cut_off <> '{}'), pg_notify('jetbox_broker', '') FROM announced`

// Lead directs all members to the server of this process while its relay is the leader under epoch. It returns nil once ctx
// is done. It returns an error, which makes the relay step down, if the server's store has failed or if most of the other
// members cannot reach the server.
//
// Stepping down helps only if the fault is with this process. If members could not reach the previous leader either, the
// network or the configuration is at fault, and this process stays the leader.
func (m *Member) Lead(ctx context.Context, epoch int64) error {
	if err := m.server.Check(); err != nil {
		return err
	}
	var stay bool
	err := m.cfg.once(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, announceSQL, epoch, m.own.URL, m.own.Token, m.own.Certificate).Scan(&stay, nil)
	})
	if err == nil {
		at := m.own
		at.Epoch = epoch
		m.setAddress(at)
	} else if !errors.Is(err, pgx.ErrNoRows) {
		return wait.UnlessDone(ctx, fmt.Errorf("record the address of the embedded NATS server: %w", err))
	}
	for probationEnds, seen := time.After(probation), 0; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-probationEnds:
			stay = stay && seen > 0
		case c := <-m.cutOff:
			if c.epoch != epoch || c.n <= seen {
				continue
			}
			seen = c.n
			others := max(c.n, m.others(ctx))
			problem := fmt.Errorf("%d of %d other processes cannot reach the NATS server of this process at %s: %s", c.n, others, m.own.URL, advertiseAdvice)
			if 2*c.n > others && !stay {
				return wait.UnlessDone(ctx, fmt.Errorf("stepping down as the leader, because %w", problem))
			}
			m.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "this process remains the leader, although some workers cannot receive messages", slog.Any("error", problem))
		}
	}
}

const standAsideSQL = `
WITH announced AS (
	UPDATE jetbox.broker SET epoch = lease.epoch, owner = lease.owner, url = '', token = '', certificate = '', cut_off = '{}'
	FROM jetbox.relay_lease lease WHERE lease.epoch = $1 AND broker.epoch < lease.epoch
	RETURNING broker.epoch)
SELECT pg_notify('jetbox_broker', '') FROM announced`

// StandAside replaces Lead for a relay that uses an external NATS. It tells the members, if there are any, to leave the
// server of the previous leader. It uses only the DB and BeforeConnect of cfg.
func StandAside(cfg Config) func(context.Context, int64) error {
	return func(ctx context.Context, epoch int64) error {
		return wait.UnlessDone(ctx, cfg.once(ctx, func(conn *pgx.Conn) error {
			return database.Exec(ctx, conn, "record that NATS is external", standAsideSQL, epoch)
		}))
	}
}
