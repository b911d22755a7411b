package api_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/progress"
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
