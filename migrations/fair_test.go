package migrations_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// Messages arrive, get their turns and finish in random order. Three keys, including the empty key, always have a
// backlog.
func TestFair_ANewMessageWaitsForOneTurnOfEachOtherKeyAtMost(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for rule, most := range map[string]int{
		`fair) VALUES ('jobs.a', true)`:                            1,
		`fair, at_once) VALUES ('jobs.a', true, 1)`:                1,
		`fair, at_once_per_key) VALUES ('jobs.a', true, 2)`:        2,
		`fair, per_second) VALUES ('jobs.a', true, 100000)`:        1,
		`fair, ordered, at_once) VALUES ('jobs.a', true, true, 3)`: 1,
	} {
		t.Run(rule, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			must(t, db, `INSERT INTO jetbox.subject (pattern, `+rule)
			must(t, db, `INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, payload, due_at)
				SELECT nextval('jetbox.outbox_id_seq'), jetbox.uuidv7(), 'jobs.a', k, 'jobs.a', '1', now() FROM unnest(ARRAY['', 'big', 'huge']) k, generate_series(1, 300)`)
			must(t, db, `INSERT INTO jetbox.waiting_line SELECT DISTINCT pattern, line, now() FROM jetbox.waiting`)
			random := rand.New(rand.NewPCG(7, 7))
			turns := map[string]map[string]int{} // for each key with a new message, how many turns each other key has had since that message arrived
			atWork := map[string]string{}        // the key of each running message
			for n := range 200 {
				switch random.IntN(3) {
				case 0:
					key := fmt.Sprint("new", n)
					turns[key] = map[string]int{}
					arrive(t, db, "jobs.a", key, "due_at", "now()")
				case 1:
					given := giveTurns(t, db, atWork)
					for _, key := range given {
						delete(turns, key)
					}
					for key, of := range turns {
						for _, other := range given {
							if of[other]++; of[other] > most {
								t.Fatalf("step %d: key %q has %d turns while the message of %s waits", n, other, of[other], key)
							}
						}
					}
				case 2:
					for id := range atWork {
						must(t, db, `SELECT jetbox.end_turns(ARRAY[$1::uuid])`, id)
						delete(atWork, id)
						break
					}
				}
			}
			if n := count(t, db, `SELECT FROM jetbox.waiting WHERE line = 'huge'`); n == 300 {
				t.Error("a key with many messages has no turn at all")
			}
		})
	}
}

// giveTurns runs jetbox.give_turns, and adds the messages that have a turn to the map atWork. It returns the key of
// each message that is new in the map.
func giveTurns(t *testing.T, db *pgxpool.Pool, atWork map[string]string) (given []string) {
	t.Helper()
	must(t, db, `SELECT jetbox.give_turns('infinity')`)
	rows, _ := db.Query(t.Context(), `SELECT message_id::text, line FROM jetbox.waiting WHERE turn_at IS NOT NULL`) // reading the rows returns the query's error
	var id, line string
	_, err := pgx.ForEachRow(rows, []any{&id, &line}, func() error {
		if _, known := atWork[id]; !known {
			given = append(given, line)
		}
		atWork[id] = line
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return given
}
