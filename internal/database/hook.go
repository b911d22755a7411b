package database

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// BeforeConnect changes the configuration of a connection just before it is opened, like the hook of the same name in pgxpool.
type BeforeConnect func(context.Context, *pgx.ConnConfig) error

// Apply returns a copy of cfg that the hook has changed. The hook may be nil.
func (hook BeforeConnect) Apply(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.ConnConfig, error) {
	cfg = Editable(cfg)
	if hook == nil {
		return cfg, nil
	}
	ctx, cancel := context.WithTimeout(ctx, defaultConnectTimeout)
	defer cancel()
	if err := hook(ctx, cfg); err != nil {
		return nil, fmt.Errorf("BeforeConnect: %w", err)
	}
	return cfg, nil
}
