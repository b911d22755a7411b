package fleet

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// announceSQL publishes the address of this process's server in jetbox.broker. It returns no row if a newer leader has been
// elected.
const announceSQL = `
WITH announced AS (
	INSERT INTO jetbox.broker AS b (epoch, locked_epoch, owner, url, token, certificate)
	SELECT epoch, epoch, owner, $2, $3, $4 FROM jetbox.relay_lease WHERE epoch = $1
	ON CONFLICT (only_one) DO UPDATE
	SET epoch = excluded.epoch, locked_epoch = excluded.epoch, owner = excluded.owner, url = excluded.url,
		token = excluded.token, certificate = excluded.certificate
	WHERE b.epoch < excluded.epoch
	RETURNING epoch
), outdated AS (DELETE FROM jetbox.broker_route WHERE epoch < $1)
SELECT pg_notify('jetbox_broker', '') FROM announced`

// Lead directs all members to the server of this process while its relay is the leader under epoch. It returns nil once ctx
// is done. It returns an error, which makes the relay step down, if the server's store has failed.
func (m *Member) Lead(ctx context.Context, epoch int64) error {
	if err := m.server.Check(); err != nil {
		return err
	}
	err := m.spare.use(ctx, m.cfg, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, announceSQL, epoch, m.own.URL, m.own.Token, m.own.Certificate).Scan(nil)
	})
	if err == nil {
		at := m.own
		at.Epoch = epoch
		m.setAddress(at)
	} else if !errors.Is(err, pgx.ErrNoRows) {
		return wait.UnlessDone(ctx, fmt.Errorf("record the address of the embedded NATS server: %w", err))
	}
	<-ctx.Done()
	return nil
}

const standAsideSQL = `
WITH announced AS (
	UPDATE jetbox.broker SET epoch = lease.epoch, owner = lease.owner, url = '', token = '', certificate = ''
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
