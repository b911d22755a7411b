package jetboxtest_test

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/jetboxtest"
)

// In a real test, these variables come from the test itself.
var (
	t  *testing.T
	tx pgx.Tx
)

func ExampleRun() {
	results := jetboxtest.Run(t, tx, jetboxtest.Options{Scheduled: true}, inbox.OnTx(first, double))
	if len(results) != 1 {
		t.Errorf("%d jobs ran, want 1", len(results))
	}
}

func ExampleEnqueued() {
	if msgs := jetboxtest.Enqueued(t, tx, first); len(msgs) > 0 {
		t.Errorf("a rejected order enqueued %v", msgs)
	}
}

func ExampleRequireEnqueued() {
	if msg := jetboxtest.RequireEnqueued(t, tx, first); msg.Payload != 42 {
		t.Errorf("the payload is %d, want 42", msg.Payload)
	}
}
