package dashboard_test

import (
	"html"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
)

var older = regexp.MustCompile(`<a href="([^"]+)">Search older jobs`)

// lists fetches the page at path. It returns the number of messages on that page, and the URL of the next page of older
// messages.
func (i *installation) lists(path string) (n int, next string) {
	i.t.Helper()
	got := i.request("GET", path, nil)
	if got.code != http.StatusOK {
		i.t.Fatalf("GET %s = %d %s", path, got.code, got.body)
	}
	if link := older.FindStringSubmatch(got.body); link != nil {
		next = "/" + html.UnescapeString(strings.TrimPrefix(link[1], "./"))
	}
	return strings.Count(got.body, `<td role="cell" class="subject">`), next
}

// When the relay switches to the next partition, a mostly idle outbox skips up to 16 million IDs.
func TestMessages_AreFoundByTimeWhereIDsWereSkipped(t *testing.T) {
	t.Parallel()
	i := install(t)
	i.exec(`INSERT INTO jetbox.outbox (subject, payload, created_at) SELECT 'jobs.old', '1', now() - interval '2 hours' FROM generate_series(1, 60)`)
	i.exec(`SELECT setval('jetbox.outbox_id_seq', 1 << 24, false)`)
	if n, _ := i.lists("/messages"); n != 50 {
		t.Errorf("%d messages before the next one comes, want 50", n)
	}
	i.exec(`INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.new', '1' FROM generate_series(1, 3)`)
	before := time.Now().Add(-time.Hour).Format("2006-01-02T15:04")
	n, next := i.lists("/messages?before=" + before)
	if n != 50 || !strings.Contains(next, "before="+strings.ReplaceAll(before, ":", "%3A")) {
		t.Fatalf("%d messages and then %s, want 50 old ones and the way to older ones", n, next)
	}
	if n, next := i.lists(next); n != 10 || next != "" {
		t.Errorf("%d older messages and then %s, want the last 10", n, next)
	}
}

// Each turn and each replay of a message is a new row in the outbox.
func TestMessages_AreInOrderOfAgeAcrossPages(t *testing.T) {
	t.Parallel()
	i := install(t)
	const fillSQL = `INSERT INTO jetbox.outbox (message_id, subject, payload, created_at)
		SELECT jetbox.uuidv7_at(now() - n * interval '1 minute'), 'jobs.new', '1', now() - n * interval '1 minute' FROM generate_series(60, 1, -1) n`
	const againSQL = `INSERT INTO jetbox.outbox (message_id, subject, payload, resend) VALUES ($1, $2, '1', true)`
	i.exec(`INSERT INTO jetbox.outbox (subject, payload, created_at) VALUES ('jobs.first', '1', now() - interval '150 minutes')`)
	old := query[uuid.UUID](i, `INSERT INTO jetbox.outbox (message_id, subject, payload, created_at)
		VALUES (jetbox.uuidv7_at(now() - interval '2 hours'), 'jobs.old', '1', now() - interval '2 hours') RETURNING message_id`)
	i.exec(fillSQL)
	i.exec(againSQL, old, "jobs.old")
	gone := query[uuid.UUID](i, `SELECT jetbox.uuidv7_at(now() - interval '3 hours')`) // a message whose first outbox row has been removed
	i.exec(againSQL, gone, "jobs.gone")

	first := i.request("GET", "/messages", nil).body
	if strings.Contains(first, old.String()) || !strings.Contains(first, gone.String()) {
		t.Errorf("first page = %s, want it without the old message, and with the one that has only a later row", first)
	}
	_, next := i.lists("/messages")
	if second := i.request("GET", next, nil).body; strings.Count(second, `href="./messages/`+old.String()) != 1 {
		t.Errorf("second page = %s, want the old message once", second)
	}
}

func TestMessages_ThatAreDeadAreFoundAsOthersAre(t *testing.T) {
	t.Parallel()
	i := install(t)
	i.exec(`INSERT INTO jetbox.dead_letter (message_id, consumer, subject, key, reason, died_at)
		SELECT jetbox.uuidv7(), 'worker', 'jobs.mail.send', 'k' || n, '', now() - n * interval '1 hour' FROM generate_series(1, 60) n`)
	for search, want := range map[string]int{"q=k7": 1, "q=jobs.mail": 50, "q=jobs.mai": 0, "before=" + escaped(time.Now().Add(-55*time.Hour-time.Minute).Format("2006-01-02T15:04")): 5} {
		if n, _ := i.lists("/messages?state=dead&" + search); n != want {
			t.Errorf("%s: %d messages, want %d", search, n, want)
		}
	}
	_, next := i.lists("/messages?state=dead")
	if n, next := i.lists(next); n != 10 || next != "" {
		t.Errorf("%d older messages and then %s, want the last 10", n, next)
	}
}

func TestMessages_AreFoundByAKeyThatIsAUUID(t *testing.T) {
	t.Parallel()
	i := install(t)
	key := uuid.New().String()
	i.exec(`INSERT INTO jetbox.outbox (subject, key, payload) VALUES ('jobs.a', $1, '1')`, key)
	if n, _ := i.lists("/messages?q=" + key); n != 1 {
		t.Errorf("%d messages, want 1", n)
	}
}

func TestMessages_ThatAreRetriedAreFoundBehindThoseOfOtherSubjects(t *testing.T) {
	t.Parallel()
	i := install(t)
	for _, subject := range []string{"jobs.b", "jobs.a"} {
		i.exec(`WITH sent AS (INSERT INTO jetbox.outbox (subject, payload) SELECT $1, '1' FROM generate_series(1, 60) RETURNING message_id)
			INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error) SELECT message_id, 'worker', n, 'x' FROM sent, generate_series(1, 2) n`, subject)
	}
	for search, want := range map[string]int{"&q=jobs.b": 60, "": 120} {
		total, pages := 0, 0
		for next := "/messages?state=retrying" + search; next != ""; pages++ {
			var n int
			n, next = i.lists(next)
			total += n
		}
		if total != want || pages > 3 {
			t.Errorf("%q: %d messages on %d pages, want %d", search, total, pages, want)
		}
	}
}

func TestPages_SayThatBytesAreNoText(t *testing.T) {
	t.Parallel()
	i := install(t)
	for _, path := range []string{"/messages?q=%00", "/messages?upto=-1", "/dead-letters?subject=a%ff", "/dead-letters?all=1&reason=%00"} {
		if got := i.request("GET", path, nil); got.code != http.StatusBadRequest {
			t.Errorf("GET %s = %d, want 400", path, got.code)
		}
	}
}
