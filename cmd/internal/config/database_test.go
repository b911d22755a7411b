package config

import (
	"strings"
	"testing"
)

const twoDatabases = `
databases:
  - name: orders
    streams: [{name: ORDERS, subjects: [orders.>]}]
    subjects: [{subject: orders.paid, ordered: true}]
  - name: acme-eu
    streams: [{name: ACME, subjects: [acme.>]}]
    schedules: [{name: nightly, cron: "@daily", subject: acme.report, payload: '{}'}]
worker: {handlers: [{subject: orders.paid, sql: f}, {subject: '*.report', sql: g}]}
`

func TestFor_ReturnsTheFileOfOneDatabase(t *testing.T) {
	t.Parallel()
	f, err := Load(write(t, twoDatabases))
	if err != nil {
		t.Fatal(err)
	}
	orders, err := f.For("orders")
	if err != nil || orders.StreamConfigs()[0].Name != "ORDERS" || len(orders.Rules()) != 1 || len(orders.Repeat()) != 0 {
		t.Errorf("orders = %+v, %v", orders, err)
	}
	acme, err := f.For("acme-eu")
	if err != nil || acme.StreamConfigs()[0].Name != "ACME" || len(acme.Rules()) != 0 || len(acme.Repeat()) != 1 {
		t.Errorf("acme-eu = %+v, %v", acme, err)
	}
	for _, unknown := range []string{"", "order"} {
		if _, err := f.For(unknown); err == nil || !strings.Contains(err.Error(), "choose one with --database NAME; the names are: orders, acme-eu") {
			t.Errorf("For(%q) = %v, want the names to choose from", unknown, err)
		}
	}
	if f, err := (File{}).For("orders"); err != nil || f.StreamConfigs()[0].Name != "JOBS" {
		t.Errorf("a file without databases: %v, want it as it is", err)
	}
}

func TestLoad_RefusesDatabasesThatCouldMixTheirMessages(t *testing.T) {
	t.Parallel()
	const a = "databases:\n  - {name: a, streams: [{name: A, subjects: [a.>]}]}\n"
	for text, want := range map[string]string{
		a + "  - {name: b, streams: [{name: A, subjects: [b.>]}]}\n":   `:3:6: database b: stream A already belongs to database a: each database needs its own streams`,
		a + "  - {name: b, streams: [{name: B, subjects: ['*.x']}]}\n": `:3:6: database b: stream A of database a also accepts *.x: give each database its own subjects, such as b.>`,
		"databases:\n  - name: a\n  - name: b\n":                       `:3:5: database b: stream JOBS already belongs to database a`,
		a + "  - {name: a, streams: [{name: B, subjects: [b.>]}]}\n":   `:3:6: database a: an earlier entry has the same name`,
		"databases:\n  - name: A_b\n":                                  `:2:5: database A_b: the name must be 1 to 40 lowercase letters`,
		a + "streams: [{name: B, subjects: [b.>]}]\n":                  `:2:6: database a: the file has a databases section, so move streams, schedules, subjects and subscriptions under the database that they belong to`,
		a + "worker: {handlers: [{subject: b.x, sql: f}]}\n":           `handler for b.x: no database has a stream that accepts this subject`,
		"databases:\n  - {name: a, streams: [{name: A}]}\n":            `:2:26: stream A: subjects: at least one subject is required`,
	} {
		if _, err := Load(write(t, text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}
