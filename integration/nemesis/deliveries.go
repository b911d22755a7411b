package main

import (
	"encoding/json"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"
)

// deliveries checks that a work queue delivers the messages of each key in order. A work queue keeps no history, so the check
// observes each message on its way to a worker.
type deliveries struct {
	mu       sync.Mutex
	since    time.Time // the check has observed every delivery of the messages that were created after this time
	seen     map[string]bool
	newest   map[string]int64 // the highest message number that was delivered, by key
	inverted int64
	over     bool
}

// watchDeliveries starts observing deliveries. It requires a single NATS server, so that all deliveries pass through that
// server.
func (l *lab) watchDeliveries() error {
	if l.plan.Servers != 1 {
		return nil
	}
	_, err := l.nc.Subscribe("_INBOX_worker.>", l.first.note)
	l.first.missed(nil)
	return err
}

// before is called before the fault f is injected. It disables the order check if f removes messages from the stream, reuses a
// message number, or changes the clock.
func (d *deliveries) before(f fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.over = d.over || faults[f.Kind].unorders || spoilsTimes(f)
}

// missed is called after a reconnection, because deliveries may have gone unobserved.
func (d *deliveries) missed(*nats.Conn) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.since = time.Now().Add(time.Second)
}

// note records a delivery. It counts a violation if a message is first delivered after a later message with the same key.
func (d *deliveries) note(m *nats.Msg) {
	key, text := m.Header.Get("Jetbox-Key"), m.Header.Get("Jetbox-Message-Id")
	id, err := uuid.Parse(text)
	// A follow-up message has an empty Kind, and its order is checked separately.
	var body struct {
		N    int64
		Kind string
	}
	if err != nil || key == "" || m.Header.Get("Jetbox-Turn") != "" || !strings.HasPrefix(m.Reply, "$JS.ACK.") || json.Unmarshal(m.Data, &body) != nil || body.Kind == "" {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.seen == nil {
		d.seen, d.newest = map[string]bool{}, map[string]int64{}
	}
	if d.over || d.seen[text] {
		return
	}
	d.seen[text] = true
	if body.N < d.newest[key] && time.Unix(id.Time().UnixTime()).After(d.since) {
		d.inverted++
	}
	d.newest[key] = max(d.newest[key], body.N)
}

func (d *deliveries) count() int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.inverted
}
