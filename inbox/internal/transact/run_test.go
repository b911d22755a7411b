package transact

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

func TestPlan_KeepsEachKeysOrderInAsFewCallsAsItTakes(t *testing.T) {
	t.Parallel()
	handlers := []*delivery.Handler{{Subject: "a"}, {Subject: "b"}, {Subject: "one", Single: true}}
	rapid.Check(t, func(t *rapid.T) {
		ds := rapid.SliceOf(rapid.Custom(func(t *rapid.T) *delivery.Delivery {
			d := &delivery.Delivery{Handler: rapid.SampledFrom(handlers).Draw(t, "handler")}
			d.Env.Key = rapid.SampledFrom([]string{"", "x", "y"}).Draw(t, "key")
			return d
		})).Draw(t, "deliveries")
		var ran []*delivery.Delivery
		for _, call := range plan(ds) {
			ran = append(ran, call...)
			if call[0].Handler.Single && len(call) != 1 {
				t.Fatalf("%d messages for a handler that takes one", len(call))
			}
			for _, d := range call {
				if d.Handler != call[0].Handler {
					t.Fatal("a message went to another's handler")
				}
			}
		}
		if len(ran) != len(ds) {
			t.Fatalf("%d of %d messages planned", len(ran), len(ds))
		}
		for _, key := range []string{"x", "y"} {
			if !slices.Equal(ofKey(ran, key), ofKey(ds, key)) {
				t.Fatalf("the messages of key %s changed places", key)
			}
		}
	})
}

func ofKey(ds []*delivery.Delivery, key string) (of []*delivery.Delivery) {
	for _, d := range ds {
		if d.Env.Key == key {
			of = append(of, d)
		}
	}
	return of
}

func TestPlan_JoinsWhatNothingKeepsApart(t *testing.T) {
	t.Parallel()
	a, b := &delivery.Handler{Subject: "a"}, &delivery.Handler{Subject: "b"}
	var ds []*delivery.Delivery
	// The messages alternate between the two handlers, and each pair of messages has its own key.
	for i := range 100 {
		d := &delivery.Delivery{Handler: []*delivery.Handler{a, b}[i%2]}
		d.Env.Key = fmt.Sprint(i / 2)
		ds = append(ds, d)
	}
	if n := len(plan(ds)); n != 2 {
		t.Errorf("%d calls, want 2", n)
	}
}

func TestAroundFailure_ResendsLittleIfEveryMessageFails(t *testing.T) {
	t.Parallel()
	ds := make([]*delivery.Delivery, 500)
	for i := range ds {
		ds[i] = &delivery.Delivery{}
	}
	var failed []*delivery.Delivery
	sent := 0
	for pending := [][]*delivery.Delivery{ds}; len(pending) > 0; {
		call := pending[0]
		if pending = pending[1:]; len(call) > 0 {
			sent, failed = sent+len(call), append(failed, call[0])
			pending = append(aroundFailure(call, 0), pending...)
		}
	}
	if !slices.Equal(failed, ds) || sent > 6*len(ds) {
		t.Errorf("%d of %d messages have failed in order, and %d were sent", len(failed), len(ds), sent)
	}
}
