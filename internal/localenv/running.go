package localenv

import (
	"fmt"
	"os"
	"time"
)

const startTimeout = 60 * time.Second

// Postgres is a running private server.
type Postgres struct {
	url    string
	origin string
	psql   string
	signal func(os.Signal) error
	stop   func() error
}

// URL points to the database jetbox, as its superuser.
func (p *Postgres) URL() string { return p.url }

// Origin says in words which server this is.
func (p *Postgres) Origin() string { return p.origin }

// Psql is what a person types to ask this server: psql with its first arguments, or nothing if there is no psql.
func (p *Postgres) Psql() string { return p.psql }

// Signal sends sig to the server's first process.
func (p *Postgres) Signal(sig os.Signal) error { return p.signal(sig) }

// Stop ends the server and keeps its data. A second call does nothing.
func (p *Postgres) Stop() error {
	if err := p.stop(); err != nil {
		return fmt.Errorf("localenv: postgres: stop: %w", err)
	}
	return nil
}
