package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// The host is this machine, where nobody listens on port 1. The password begins with hun, ends with ter2, and has in
// between what people forget to encode.
var brokenURLs = []string{
	// of other libraries
	"postgresql+asyncpg://u:hunter2@127.0.0.1:1/app?ssl=require", "postgresql+psycopg2://u:hunter2@127.0.0.1:1/app",
	"postgres+srv://u:hunter2@127.0.0.1:1/app?a=b", "jdbc:postgresql://127.0.0.1:1/app?user=u&password=hunter2",
	"postgis://u:hunter2@127.0.0.1:1/app", "mysql://u:hunter2@127.0.0.1:1/app", "u+hunter2://u@127.0.0.1:1/app",
	"Host=127.0.0.1;Port=1;Username=u;Password=hunter2;Database=app", "host=127.0.0.1;port=1;username=u;password=hunter2",
	"Server=127.0.0.1;User Id=u;Password=hunter2", "pgsql:host=127.0.0.1;port=1;dbname=app;user=u;password=hunter2",
	// without a scheme, or with something before it
	"u:hunter2@127.0.0.1:1/app?sslmode=disable", "u:hunter2@127.0.0.1:1/app", "u:hun=ter2@127.0.0.1:1/app", "hun=ter2@127.0.0.1:1/app",
	"//u:hunter2@127.0.0.1:1/app", "postgres:u:hunter2@127.0.0.1:1/app", "postgres:/u:hunter2@127.0.0.1:1/app", "postgres//u:hunter2@127.0.0.1:1/app",
	"DATABASE_URL=postgres://u:hunter2@127.0.0.1:1/app", "psql postgres://u:hunter2@127.0.0.1:1/app", "hunter2", "export PGPASSWORD=hunter2",
	"<postgres://u:hunter2@127.0.0.1:1/app>", "{\"url\": \"postgres://u:hunter2@127.0.0.1:1/app\"}",
	// not encoded
	"postgres://u:hun/ter2@127.0.0.1:1/app", "postgres://u:hun%ter2@127.0.0.1:1/app", "postgres://u:12/hun?ter2@127.0.0.1:1/app",
	"postgres://u:12/hun?a=ter2@127.0.0.1:1/app", "postgres://u:1/hunter2@127.0.0.1:1/app", "postgres://u:hun%zzter2@127.0.0.1:1/app",
	"postgres://u:hun ter2@127.0.0.1:1/app", "postgres://u:hun@ter2@127.0.0.1:1/app", "postgres://u:hun\nter2@127.0.0.1:1/app",
	// in a wrong place
	"postgres://u:hunter2:127.0.0.1:1/app", "postgres://127.0.0.1:hunter2/app", "postgres://u@127.0.0.1:1/app?hunter2", "postgres://u@127.0.0.1:1/app?password=hun&ter2",
	"postgres://u:hunter2@127.0.0.1:99999999/app", "postgres://u:hunter2@127.0.0.1:1/app?sslmode=hunter2", "postgres://u:hunter2@127.0.0.1:1/app?ssl=hunter2",
	"host=127.0.0.1 port=1 password=hun ter2", "host=127.0.0.1 port=1 password='hunter2", "host=127.0.0.1 port=hunter2", "host=127.0.0.1 port=1 password=hun\\",
	"host=127.0.0.1 port=1 connect_timeout=hunter2", "host=127.0.0.1 port=1 pool_max_conns=hunter2", "host=u:hunter2@127.0.0.1 port=1",
	// and one that is right
	"postgres://u:hunter2@127.0.0.1:1/app",
}

func TestRun_ShowsNoPasswordHoweverTheURLIsBroken(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for i, url := range brokenURLs {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			v := vars{"DATABASE_URL": url, "PGHOST": "127.0.0.1", "PGPORT": "1"}
			code, stdout, stderr := invoke(t, v, "status")
			said := strings.ToLower(stdout + stderr)
			if code == exitOK || strings.Contains(said, "hun") || strings.Contains(said, "ter2") {
				t.Errorf("with %q jetbox ends with %d and says %s", url, code, said)
			}
		})
	}
}

func TestDatabase_LogsInWithThePasswordThatTheFileHasNow(t *testing.T) {
	t.Parallel()
	file := writeFile(t, "url", "postgres://u:old@db/app")
	cfg, err := databaseFlags{}.config(environment{"DATABASE_URL_FILE": file}, "test")
	if err != nil {
		t.Fatal(err)
	}
	login := func() string {
		next := cfg.ConnConfig.Copy() // as pgx does for each connection
		if _, err := next.AfterNetConnect(t.Context(), &next.Config, nil); err != nil {
			t.Fatal(err)
		}
		return next.User + " " + next.Password
	}
	for _, step := range []struct{ text, want string }{
		{"postgres://u:new@db/app\n", "u new"}, {"postgres://v:newer@db/app", "v newer"}, {"", "u old"}, // it is being written
	} {
		if err := os.WriteFile(file, []byte(step.text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := login(); got != step.want {
			t.Errorf("with %q in the file the login is %q, want %q", step.text, got, step.want)
		}
	}
}
