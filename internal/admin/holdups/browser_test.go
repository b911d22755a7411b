package holdups_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/admin/dashboard"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/chromium"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// alerts says what the dashboard's alert offers for a set-up in fixable or incidents. Each problem must last until the test ends.
var alerts = map[string]struct {
	jobs    int // the number of jobs behind "Show the jobs"; zero if there is no such link
	letters int // the same for "Redrive…"
	button  string
}{
	holdups.NoRelay:       {jobs: 3},
	holdups.RelayPaused:   {jobs: 1, button: "Resume"},
	holdups.NATSAway:      {jobs: 2},
	holdups.StreamGone:    {jobs: 2},
	holdups.StreamRefuses: {jobs: 2},
	holdups.StreamFull:    {jobs: 5},
	holdups.NoWorker:      {jobs: 2},
	holdups.Limited:       {jobs: 2},
	holdups.Missed:        {jobs: 2},

	"a report holds a lock that handlers need":                    {jobs: 2},
	"a subject is misspelt":                                       {jobs: 2},
	"the leader has no stream for a handler":                      {jobs: 2},
	"a service accepts calls and does not answer":                 {jobs: 1},
	"another subject occupies the queue":                          {jobs: 2},
	"a certificate has expired":                                   {jobs: 3, button: "Retry now"},
	"the database is read-only":                                   {jobs: 2},
	"an endpoint takes nothing for ten minutes":                   {jobs: 3, button: "Retry now"},
	"a token has expired":                                         {jobs: 2, letters: 2},
	"an uncommitted answer keeps a worker waiting":                {jobs: 1},
	"an open transaction has answered a job that has not started": {},
	"dead letters hold up keys for one reason":                    {jobs: 6, letters: 3},
	"the relay waits for a standby":                               {},
	"somebody has paused the consumer":                            {jobs: 2, button: "Resume"},
	"the leader has stalled":                                      {jobs: 2},
	"a dump was restored beside its original":                     {jobs: 2},
	"the embedded server's disk is full":                          {jobs: 2},
	"NATS has restarted without its files":                        {},
	"events arrive faster than they are handled":                  {jobs: 2},
	"one of two consumers of events has stopped":                  {},
	"a rule orders events that nobody consumes":                   {},
	"a subscription names a missing stream":                       {},
	"a subscription has missed events":                            {},
	"jobs have priorities but no limit":                           {},
	"a listener has no handler":                                   {},
	"a rollback has brought back a listener's old name":           {},
	"two processes declare different rules":                       {},
	"somebody has paused a subject":                               {jobs: 3, button: "Resume"},
	"somebody has paused a failing subject":                       {jobs: 3, button: "Resume"},
	"somebody has paused a key":                                   {jobs: 3, button: "Resume"},
}

// setUp returns the set-up with the given name, the check of its problem, and texts that the problem contains.
func setUp(name string) (provoke func(*lab), check string, says []string) {
	if m, ok := fixable[name]; ok {
		return func(l *lab) { m.provoke(l) }, name, []string{m.says}
	}
	return incidents[name].provoke, incidents[name].check, incidents[name].says
}

func TestAlerts_HasARowForEachCheck(t *testing.T) {
	t.Parallel()
	covered := []string{holdups.Stopped, holdups.Slow} // the only exported strings that are not checks
	for name := range alerts {
		_, check, _ := setUp(name)
		covered = append(covered, check)
	}
	files, _ := filepath.Glob("*.go") // the pattern is valid
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`(?m)^(?:const |\t)([A-Z]\w+) += "([a-z_]+)"`).FindAllStringSubmatch(string(source), -1) {
			if !slices.Contains(covered, m[2]) {
				t.Errorf("no row of alerts provokes %s", m[1])
			}
		}
	}
}

// alert is a problem on the home page.
type alert struct {
	Text, Button string
	Links        map[string]string // the URL of each link, by its text
}

func TestBrowser_EachAlertLeadsToItsJobs(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	browser := chromium.Start(t)
	for name, want := range alerts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := &lab{t: t, db: testenv.Database(t), broker: testenv.OwnNATS(t), stream: streams.Default()}
			provoke, check, says := setUp(name)
			provoke(l)
			l.awaitProblem(check, says)
			ctx, closeTab := chromedp.NewContext(browser, chromedp.WithNewBrowserContext())
			defer closeTab()
			tab, home := tab{t, ctx}, l.serveDashboard()

			li := fmt.Sprintf(`document.querySelector('.holdups li[data-key^="%s "]')`, check)
			var got alert
			tab.await(home, "an alert with the expected count and links", func() bool {
				got = eval[alert](tab, `((li) => ({Text: li.innerText, Button: li.querySelector("button")?.innerText ?? "",
					Links: Object.fromEntries([...li.querySelectorAll("a")].map((a) => [a.innerText, a.href]))}))(`+li+`)`)
				count := regexp.MustCompile(`(\d+) jobs?\b`).FindStringSubmatch(got.Text)
				return got.Text != "" && got.Button == want.button && (count == nil || want.jobs == 0 || count[1] == strconv.Itoa(want.jobs)) &&
					(got.Links["Show the jobs"] != "") == (want.jobs > 0) && (got.Links["Redrive…"] != "") == (want.letters > 0)
			})
			for text, url := range got.Links {
				switch text {
				case "Show the jobs":
					tab.await(url, fmt.Sprint(want.jobs, " jobs"), tab.holds(`document.querySelectorAll("main tbody tr").length === %d`, want.jobs))
				case "Redrive…":
					tab.await(url, fmt.Sprint(want.letters, " dead letters"), tab.shows(fmt.Sprintf("Redrive %d dead letter", want.letters)))
				default: // the ID of an example
					tab.await(url, "the job", tab.shows("on jobs.a as outbox row"))
				}
			}
			if want.button != "" {
				tab.await(home, "the button", tab.holds(`%s.querySelector("button").click(), true`, li))
			}
			switch want.button {
			case "Resume":
				tab.await("", "the confirmation", tab.shows("Resumed."))
				l.await(`SELECT bool_and(s.status = 'done') FROM jetbox.outbox o, jetbox.message_status(o.message_id) s`)
			case "Retry now":
				tab.await("", "the question", tab.shows(fmt.Sprintf("Retry %d jobs on jobs.a now?", want.jobs)))
				tab.await("", "the dialog's button", tab.holds(`document.querySelector(":popover-open .main").click(), true`))
				tab.await("", "the confirmation", tab.shows("The jobs are being retried."))
			}
		})
	}
}

// serveDashboard starts a dashboard that has only the privileges of jetbox_api, and returns its URL.
func (l *lab) serveDashboard() string {
	cfg := l.db.Config()
	database.OwnSessions(cfg.ConnConfig)
	cfg.ConnConfig.RuntimeParams["role"] = "jetbox_api"
	db, err := pgxpool.NewWithConfig(l.t.Context(), cfg)
	l.must(err)
	l.t.Cleanup(db.Close)
	facts := &holdups.Watcher{DB: db, Dial: l.dial, Streams: []jetstream.StreamConfig{l.stream}, Logger: slog.New(slog.DiscardHandler)}
	a, err := api.New(db, api.Config{Open: true, Facts: facts})
	l.must(err)
	d, err := dashboard.New(db, dashboard.Config{API: a, Facts: facts, Dial: l.dial})
	l.must(err)
	testenv.Start(l.t, a.Run, facts.Run)
	web := httptest.NewServer(d)
	l.t.Cleanup(web.Close)
	return web.URL
}

// tab is a tab in the browser.
type tab struct {
	t   *testing.T
	ctx context.Context
}

// await waits until cond is true. Unless url is empty, it loads that page before each check, because a page can time out on a busy machine.
func (b tab) await(url, what string, cond func() bool) {
	b.t.Helper()
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
		if url != "" {
			if _, err := chromedp.Run(b.ctx, chromedp.Navigate(url)); err != nil {
				b.t.Fatal(err)
			}
		}
		if cond() {
			return
		}
	}
	b.t.Fatalf("timed out waiting for %s, on %s", what, eval[string](b, `location.href + "\n" + (document.querySelector(".holdups") ?? document.body).innerText`))
}

// eval returns the result of a script, or the zero value if the script fails because the page is loading or lacks an element.
func eval[T any](b tab, script string) T {
	v, _ := chromedp.Run(b.ctx, chromedp.Evaluate[T](script)) // await reports a condition that stays false
	return v
}

// holds returns the condition that a script returns true.
func (b tab) holds(script string, args ...any) func() bool {
	return func() bool { return eval[bool](b, fmt.Sprintf(script, args...)) }
}

func (b tab) shows(text string) func() bool {
	return b.holds(`document.body.innerText.includes(%q)`, text)
}
