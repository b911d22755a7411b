package api_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/job/progress"
)

// An endpoint's token allows it to report progress only for its own message. A GET request for the job then shows that
// progress. If the job has been cancelled, the response to the progress report says so.
func TestProgress_IsForTheMessageOfItsToken(t *testing.T) {
	t.Parallel()
	s := open(t)
	id, other := s.post(job), s.post(job)
	var key []byte
	if err := s.db.QueryRow(t.Context(), progress.KeySQL).Scan(&key); err != nil {
		t.Fatal(err)
	}
	say := func(id, token, body string) answer {
		return s.do("POST", "/jobs/"+id+"/progress", body, "Authorization: Bearer "+token)
	}
	token := progress.Token(key, "worker", uuid.MustParse(id))
	for name, tt := range map[string]struct {
		id, token, body string
		code            int
	}{
		"another message":    {other, token, `{"percent": 40}`, http.StatusUnauthorized},
		"another consumer":   {id, strings.Replace(token, "worker", "other", 1), `{"percent": 40}`, http.StatusUnauthorized},
		"no token":           {id, "", `{"percent": 40}`, http.StatusUnauthorized},
		"more than there is": {id, token, `{"percent": 101}`, http.StatusBadRequest},
		"a text as percent":  {id, token, `{"percent": "40"}`, http.StatusBadRequest},
		"a misspelt member":  {id, token, `{"percentage": 40}`, http.StatusBadRequest},
		"a cursor of lines":  {id, token, `{"cursor": "row\n700"}`, http.StatusBadRequest},
		"what is right":      {id, token, `{"percent": 40, "note": "rendering page 12"}`, http.StatusNoContent},
	} {
		if a := say(tt.id, tt.token, tt.body); a.code != tt.code {
			t.Errorf("%s: %d %s, want %d", name, a.code, a.body, tt.code)
		}
	}
	if a := s.do("GET", "/jobs/"+id, ""); strings.Contains(a.body, "running") {
		t.Errorf("GET = %s, want nothing about a job that its worker has not listed", a.body)
	}
	s.execute(`UPDATE jetbox.running SET subject = 'jobs.a', worker = 'w/1'`)
	if a := s.do("GET", "/jobs/"+id, ""); !strings.Contains(a.body, `"running":{"consumer":"worker","worker":"w/1","attempt":1,"since":"`) ||
		!strings.Contains(a.body, `"percent":40,"note":"rendering page 12"}`) || a.field("status") != "queued" {
		t.Errorf("GET = %s, want who works on it and how far that is", a.body)
	}
	if a := say(id, token, `{"cursor": "row 700"}`); a.code != http.StatusNoContent {
		t.Errorf("a cursor: %d %s, want %d", a.code, a.body, http.StatusNoContent)
	}
	var cursor string
	if err := s.db.QueryRow(t.Context(), `SELECT cursor FROM jetbox.kept_cursor WHERE message_id = $1 AND consumer = 'worker'`, id).Scan(&cursor); err != nil || cursor != "row 700" {
		t.Errorf("the next attempt gets the cursor %q, %v, want row 700", cursor, err)
	}
	if a := s.do("DELETE", "/jobs/"+id, ""); a.field("status") != "cancelled" {
		t.Errorf("DELETE = %d %s, want cancelled", a.code, a.body)
	}
	if a := say(id, token, `{"percent": 50}`); a.code != http.StatusConflict || a.field("code") != "job_has_ended" {
		t.Errorf("after it was cancelled: %d %s, want 409 job_has_ended", a.code, a.body)
	}
}

// awaiting returns a job whose given attempt is waiting for its answer, and the key that signs its tokens.
func (s server) awaiting(attempt int) (id uuid.UUID, key []byte) {
	s.t.Helper()
	id = uuid.MustParse(s.post(job))
	s.execute(`INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until) VALUES ($1, 'worker', 'jobs.a', $2, now() + interval '1 hour')`, id, attempt)
	if err := s.db.QueryRow(s.t.Context(), progress.KeySQL).Scan(&key); err != nil {
		s.t.Fatal(err)
	}
	return id, key
}

func TestProgress_IsAcceptedWhileAJobWaitsForItsAnswer(t *testing.T) {
	t.Parallel()
	s := open(t)
	id, key := s.awaiting(1)
	path, token := "/jobs/"+id.String(), "Authorization: Bearer "+progress.Token(key, "worker", id)
	for _, body := range []string{`{"percent": 40, "cursor": "400"}`, `{"note": "page 12"}`} {
		if a := s.do("POST", path+"/progress", body, token); a.code != http.StatusNoContent {
			t.Fatalf("%s: %d %s, want 204", body, a.code, a.body)
		}
	}
	if a := s.do("GET", path, ""); !strings.Contains(a.body, `"percent":40,"note":"page 12"`) {
		t.Errorf("GET = %s, want the progress", a.body)
	}
	if s.count(`SELECT count(*) FROM jetbox.kept_cursor WHERE cursor = '400'`) != 1 || s.count(`SELECT count(*) FROM jetbox.running`) != 0 {
		t.Error("want the cursor to be saved, and no row in jetbox.running that would delay the next attempt")
	}
	s.do("DELETE", path, "")
	if a := s.do("POST", path+"/progress", `{"percent": 50}`, token); a.code != http.StatusConflict {
		t.Errorf("after the cancellation: %d %s, want 409", a.code, a.body)
	}
}

func TestResultToken_FailsOnlyItsOwnAttempt(t *testing.T) {
	t.Parallel()
	s := open(t)
	for _, tt := range []struct {
		issuedFor, path string
		code, waiting   int
	}{
		{"worker/1", "failure", http.StatusAccepted, 1},
		{"worker/2", "failure", http.StatusOK, 0},
		{"worker", "failure", http.StatusOK, 0}, // a token of the previous release
		{"worker/1", "result", http.StatusOK, 0},
	} {
		id, key := s.awaiting(2)
		a := s.do("POST", "/jobs/"+id.String()+"/"+tt.path, `{"error": "no"}`, "Authorization: Bearer "+progress.ResultToken(key, tt.issuedFor, id))
		if n := s.count(`SELECT count(*) FROM jetbox.awaited WHERE message_id = $1 AND error IS NULL`, id); a.code != tt.code || n != tt.waiting {
			t.Errorf("a %s for %s got %d %s and left %d waiting, want %d and %d", tt.path, tt.issuedFor, a.code, a.body, n, tt.code, tt.waiting)
		}
	}
}
