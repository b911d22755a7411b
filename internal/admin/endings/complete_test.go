package endings_test

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// touches finds who asks whether a message has ended, and who ends one.
var touches = regexp.MustCompile(`jetbox\.(ends|ended|ended_for_all|how_ended|inbox_state)\(|(FROM|JOIN|INTO|UPDATE) jetbox\.(inbox|dead_letter)\b`)

// places are the functions, views and files that do so, each with the way or the waiter that tries it.
var places = map[string]string{
	// These end messages.
	"bury":                              "failed",
	"claim":                             "claimed",
	"end_wait":                          "answered",
	"expire":                            "expired",
	"fail":                              "failed",
	"mark_cancelled":                    "withdrawn",
	"merge_waiting":                     "merged",
	"inbox/claim.go":                    "cancelled",
	"inbox/internal/store/store.go":     "done",
	"internal/deadletter/deadletter.go": "dead",

	// These wait for their end.
	"await_answers":                        "answer",
	"count_batches":                        "batch",
	"end_batch":                            "batch",
	"end_known_turns":                      "at once",
	"end_missing":                          "schedule",
	"end_payloads":                         "large payload",
	"had_step":                             "next step",
	"is_under_way":                         "schedule",
	"left_to_do":                           "worker until empty",
	"open_for":                             "answer",
	"pass_turn":                            "ordered key",
	"progress":                             "stopped",
	"sweep_payloads":                       "large payload",
	"take_along":                           "ordered key",
	"take_steps":                           "next step",
	"take_turns":                           "ordered key",
	"inbox/internal/running/running.go":    "stopped",
	"outbox/internal/repair/compare.go":    "comparison",
	"outbox/internal/repair/wayback.go":    "way back after a loss",
	"outbox/internal/repair/moved.go":      "", // tested in package embedded
	"outbox/internal/repair/stragglers.go": "", // tested beside it
	"outbox/internal/ledger/untaken.go":    "untaken",
	"outbox/internal/turns/hold.go":        "unique key",

	// These show messages, or are parts of others. The rest has tests of its own.
	"at_work":                                "",
	"ended":                                  "",
	"ended_for_all":                          "",
	"ends":                                   "",
	"how_ended":                              "",
	"inbox_state":                            "",
	"kin":                                    "",
	"known":                                  "",
	"maintain_inbox":                         "",
	"message_status":                         "",
	"outbox_status":                          "",
	"record_for_others":                      "",
	"set_result":                             "",
	"internal/admin/dashboard/atwork.go":     "",
	"internal/admin/holdups/data.go":         "",
	"internal/admin/holdups/failing.go":      "",
	"internal/admin/holdups/letters.go":      "",
	"internal/admin/message/list.go":         "",
	"internal/admin/message/status.go":       "",
	"internal/admin/operator/retry.go":       "",
	"cmd/jetbox/nextsteps.go":                "",
	"inbox/status.go":                        "",
	"internal/deadletter/filter.go":          "",
	"outbox/internal/subscription/events.go": "", // only saves work: the worker would skip these duplicates
	"outbox/history.go":                      "",
	"enqueue_or_bury":                        "", // the outbox refuses a next step
	"move_due":                               "", // the outbox refuses a message that was for later
	"remove_letters":                         "",
}

// A new place ends messages in a new way, or waits for their end, until its line here says otherwise.
func TestEndings_KnowEveryPlaceThatEndsMessagesOrWaitsForTheirEnd(t *testing.T) {
	t.Parallel()
	found := map[string]bool{}
	db := testenv.Database(t)
	var name, source string
	rows, _ := db.Query(t.Context(), `SELECT proname, prosrc FROM pg_proc WHERE pronamespace = 'jetbox'::regnamespace
		UNION ALL SELECT viewname, definition FROM pg_views WHERE schemaname = 'jetbox'`) // its error comes from the rows again
	_, err := pgx.ForEachRow(rows, []any{&name, &source}, func() error {
		if touches.MatchString(source) {
			found[name] = true
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	root := os.DirFS("../../..")
	for _, top := range []string{"cmd", "embedded", "inbox", "internal", "outbox"} {
		err := fs.WalkDir(root, top, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") || strings.HasPrefix(path, "internal/lab/") || strings.HasPrefix(path, "cmd/internal/bench/") {
				return err
			}
			text, err := fs.ReadFile(root, path)
			if touches.Match(text) {
				found[path] = true
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for place := range found {
		if _, listed := places[place]; !listed {
			t.Errorf("%s ends messages, or asks whether they have ended: add a way or a waiter that tries it, and name that in places", place)
		}
	}
	for place, tried := range places {
		_, isWay := ways[tried]
		_, isWaiter := waiters[tried]
		if !found[place] || tried != "" && !isWay && !isWaiter {
			t.Errorf("places has a line for %s and %q: one of them does not exist", place, tried)
		}
	}
}

func TestEndings_TryEveryState(t *testing.T) {
	t.Parallel()
	tried := map[string]bool{message.Queued: true, message.Scheduled: true, message.Sent: true, message.Unknown: true} // no ends
	for _, w := range ways {
		tried[w.status] = true
	}
	field, _ := reflect.TypeFor[message.Status]().FieldByName("Status")
	if all := strings.Split(field.Tag.Get("enum"), ","); !slices.Equal(slices.Sorted(slices.Values(all)), slices.Sorted(maps.Keys(tried))) {
		t.Errorf("ways end in %v, and a message may be %v", slices.Sorted(maps.Keys(tried)), all)
	}
}
