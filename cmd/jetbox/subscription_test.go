package main

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestSubscription_ShowsAGapAndAcceptsItOnlyWhenConfirmed(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, "")
	testenv.Exec(t, i.db, `INSERT INTO jetbox.subscription (stream, incarnation, complete_until, gap_until)
		VALUES ('ORDERS', 1, '2026-01-01T10:00:00Z', '2026-01-01T11:00:00Z')`)
	const period = "from 2026-01-01T10:00:00Z to 2026-01-01T11:00:00Z"
	for _, tt := range []struct {
		line, says string
		accepted   bool
	}{
		{"subscription list", "gap", false},
		{"status", "jetbox replay --yes --since 2026-01-01T09:59:00Z", false},
		{"doctor", period, false},
		{"subscription accept-gap ORDERS", "add --yes", false},
		{"subscription accept-gap OTHER --yes", "no subscription to stream OTHER", false},
		{"subscription accept-gap ORDERS --yes", period, true},
	} {
		_, stdout, stderr := invoke(t, i.with(nil), strings.Fields(tt.line)...)
		if said := strings.Join(strings.Fields(stdout+stderr), " "); !strings.Contains(said, tt.says) {
			t.Errorf("jetbox %s says %q, want %q in it", tt.line, said, tt.says)
		}
		accepted := testenv.Value[bool](t, i.db, `SELECT gap_accepted AND EXISTS (SELECT FROM jetbox.operator_action WHERE action = 'accept gap') FROM jetbox.subscription`)
		if accepted != tt.accepted {
			t.Errorf("after jetbox %s, the gap is accepted and audited: %v, want %v", tt.line, accepted, tt.accepted)
		}
	}
}

func TestUp_FinishesTheEventsOfASubscriptionThatWasStopped(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db, broker := testenv.Database(t), testenv.OwnNATS(t).URL()
	js, err := jetstream.New(testenv.Dial(t, broker))
	if err == nil {
		_, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	}
	for i := 0; i < 3 && err == nil; i++ {
		_, err = js.PublishMsg(t.Context(), &nats.Msg{Subject: "orders.paid", Data: []byte("1"), Header: nats.Header{"Jetbox-Key": {"k"}}})
	}
	if err != nil {
		t.Fatal(err)
	}
	execute(t, db, `CREATE FUNCTION public.book(m jetbox.message) RETURNS void LANGUAGE sql AS ''`)
	start := func(command, subjects string) *process {
		return launch(t, vars{"DATABASE_URL": dsn(db.Config().ConnConfig), "NATS_URL": broker, "JETBOX_DATA_DIR": t.TempDir(), "JETBOX_CONFIG": yaml(t,
			"subscriptions: [{stream: ORDERS, subjects: "+subjects+"}]\nsubjects: [{subject: orders.>, ordered: true}]\n"+
				"worker: {handlers: [{subject: orders.>, sql: public.book}]}\n")}, command)
	}
	relay := start("relay", "[orders.>]")
	testenv.Eventually(t, "the import", func() bool { return one[int](t, db, `SELECT count(*) FROM jetbox.waiting`) == 3 })
	relay.stop()
	start("up", "[]")
	testenv.Eventually(t, "the events", func() bool {
		return one[int](t, db, `SELECT count(*) FROM jetbox.inbox WHERE subject = 'orders.paid'`) == 3
	})
	if one[bool](t, db, `SELECT declared FROM jetbox.subscription`) {
		t.Error("the subscription is still running")
	}
}
