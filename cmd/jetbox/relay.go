package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/node"
	"github.com/jetboxhq/jetbox/outbox"
)

type relayCommand struct{ daemonFlags }

func (c relayCommand) Run(ctx context.Context, w console) error {
	s, file := c.read(w)
	defer s.close()
	if len(file.Databases) > 0 && c.Database == "" {
		return c.serveAll(ctx, s, file)
	}
	s.use(c.daemonFlags, file)
	db, err := c.databaseFlags.config(s.env, "relay")
	s.note(err)
	s.checkRelay()
	if err := s.start(ctx); err != nil {
		return err
	}
	relay, err := s.newRelay(db.ConnConfig)
	if err != nil {
		return err
	}
	service := s.relayService(db.ConnConfig, relay)
	return s.serve(ctx, []daemon.Part{{Name: "relay", Ready: service.Ready}}, service)
}

func (s *settings) relayService(db *pgx.ConnConfig, relay *outbox.Relay) *daemon.WhenMigrated {
	s.budget = node.RelayBudget(s.relay)
	return &daemon.WhenMigrated{DB: db, Role: "jetbox_relay", Logger: s.log, Service: daemon.Together{relay, s.relayBeat(db, relay)}, IsReady: relay.Ready}
}

// serveAll runs a relay for each database of the file. None waits for another.
func (c relayCommand) serveAll(ctx context.Context, s *settings, file config.File) error {
	s.use(c.daemonFlags, config.File{Relay: file.Relay, Worker: file.Worker})
	s.checkRelay()
	dbs := c.databases(s, file)
	if err := s.start(ctx); err != nil {
		return err
	}
	var parts []daemon.Part
	var services []daemon.Service
	for i, d := range file.Databases {
		own, _ := file.For(d.Name) // it is there
		of := s.of(d.Name, own)
		relay, err := of.newRelay(dbs[i])
		if err != nil {
			return err
		}
		service := of.relayService(dbs[i], relay)
		parts = append(parts, daemon.Part{Name: "relay of " + d.Name, Ready: service.Ready, Spare: true})
		// What would end the process of a single database, such as a missing schema, must not end the other relays.
		services = append(services, daemon.Again{Service: service, Ended: "relay stopped and will be restarted", Logger: of.log})
	}
	return s.serve(ctx, parts, services...)
}

// databases is where the databases of the file are, in its order.
func (c relayCommand) databases(s *settings, file config.File) (list []*pgx.ConnConfig) {
	if c.DatabaseURL != "" || s.env["DATABASE_URL"] != "" || s.env["DATABASE_URL_FILE"] != "" {
		s.note(errors.New("DATABASE_URL (or --database-url) is set, but jetbox.yaml lists several databases: unset the URL, or remove the databases section"))
	}
	taken := map[string]string{}
	for _, d := range file.Databases {
		db, err := databaseFlags{Database: d.Name}.config(s.env, "relay")
		if err != nil {
			s.note(err)
			continue
		}
		place := fmt.Sprintf("%s:%d/%s", db.ConnConfig.Host, db.ConnConfig.Port, db.ConnConfig.Database)
		if other := taken[place]; other != "" {
			s.note(fmt.Errorf("databases %s and %s in jetbox.yaml refer to the same database: %s", other, d.Name, place))
		}
		taken[place] = d.Name
		list = append(list, db.ConnConfig)
	}
	return list
}

// of returns the settings for one of several databases: its log and its metrics name it.
func (s *settings) of(database string, file config.File) *settings {
	one := *s
	one.log = s.log.With(slog.String("database", database))
	one.metrics = prometheus.NewRegistry() // the heartbeat counts only what is in it
	prometheus.WrapRegistererWith(prometheus.Labels{"database": database}, s.metrics).MustRegister(one.metrics)
	one.relay.Logger = one.log
	one.relay.Streams, one.relay.Repeat, one.relay.Subjects = file.StreamConfigs(), file.Repeat(), file.Rules()
	one.relay.Subscriptions = one.subscriptions(file)
	return &one
}
