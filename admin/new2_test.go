package admin_test

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/admin"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestHandler_WorksWithAPoolFromNew2(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	h, err := admin.New(testenv.New2(t, db.Config().ConnConfig, "default_query_exec_mode=simple_protocol", pgxpool.Options{}), admin.Config{
		Logger: slog.New(slog.DiscardHandler), User: func(*http.Request) admin.User { return users["operator"] },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Close)
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	s := site{t, db, server.URL}
	if r, body := s.do("operator", "POST", "/jobs", `{"subject": "jobs.a", "payload": 1}`); r.StatusCode != http.StatusAccepted {
		t.Fatalf("POST /jobs = %d: %s", r.StatusCode, body)
	}
	id := testenv.Value[string](t, db, `SELECT message_id::text FROM jetbox.outbox`)
	if r, page := s.do("operator", "GET", "/messages/"+id, ""); r.StatusCode != http.StatusOK {
		t.Errorf("the job's page = %d: %s", r.StatusCode, page)
	}
}
