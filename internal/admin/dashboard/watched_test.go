package dashboard_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func loseTheServer(t *testing.T, i *installation, b *browser) {
	id := i.enqueue("jobs.echo", `{}`)
	i.bury(1, "jobs.report", "no template")
	for _, path := range []string{"/", "/messages", "/messages/" + id.String(), "/dead-letters", "/dead-letters?all=1", "/schedules", "/workers", "/docs"} {
		b.visit(i.url + path)
		b.see("Live")
		i.away.Store(true)
		b.see("Updates are failing. This page was last updated at ")
		if top := eval[float64](b, `document.querySelector("#live").getBoundingClientRect().top`); top > 100 {
			t.Errorf("%s says it %.0f pixels from the top, want it to be seen", path, top)
		}
		i.away.Store(false)
		b.see("Live")
	}
}

func openInAnOutage(t *testing.T, i *installation, b *browser) {
	i.pageTimeout = 3 * time.Second
	i.serve(i.as("jetbox_api"))
	tx, err := i.db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = tx.Rollback(context.Background()) }()
	if _, err := tx.Exec(t.Context(), `LOCK TABLE jetbox.repeat IN ACCESS EXCLUSIVE MODE`); err != nil {
		t.Fatal(err)
	}
	b.visit(i.url + "/schedules")
	b.see("The request to Postgres timed out.")
	if err := tx.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.see("There are no schedules and no scheduled jobs.")
}

// listen checks what a screen reader announces: the status, and the names of buttons and tables.
func listen(t *testing.T, i *installation, b *browser) {
	i.relay()
	i.worker()
	b.visit(i.url + "/workers")
	b.see("worker of JOBS")
	says := func(want string) {
		t.Helper()
		testenv.Eventually(t, "the status to say "+want, func() bool {
			return strings.Contains(eval[string](b, `document.querySelector("[role=status]").textContent`), want)
		})
	}
	if got := i.request("POST", "/pause", nil); got.code != http.StatusSeeOther {
		t.Fatalf("pause = %d", got.code)
	}
	says("Paused: The relay is paused")
	i.request("POST", "/resume", nil)
	says("No problems found.")

	id := i.enqueue("jobs.invoice", `{}`)
	i.exec(`SELECT jetbox.every(name, '0 3 * * *', 'jobs.report', '{}') FROM unnest('{daily,nightly}'::text[]) name`)
	for _, path := range []string{"/", "/workers", "/schedules", "/messages/" + id.String()} {
		b.visit(i.url + path)
		b.see("Live")
		same := eval[[]string](b, `[...document.querySelectorAll("button")].filter((b) => b.checkVisibility()).map((b) => b.ariaLabel ?? b.innerText)
			.filter((name, n, all) => all.indexOf(name) !== n)`)
		if len(same) > 0 {
			t.Errorf("%s has several buttons %q", path, same)
		}
		if n := eval[int](b, `document.querySelectorAll("table:not([aria-label])").length`); n > 0 {
			t.Errorf("%s has %d tables without a name", path, n)
		}
	}

	b.click("Cancel")
	run(b, chromedp.Click(chromedp.CSS(":popover-open .main")))
	b.see("cancelled")
	b.awaitFocusOnStatus("Cancelled.")
}

func comeTooLate(t *testing.T, i *installation, b *browser) {
	i.bury(1, "jobs.report", "no template")
	id := query[string](i, `SELECT message_id::text FROM jetbox.dead_letter`)
	b.visit(i.url + "/messages/" + id)
	b.click("Redrive")
	b.see("Redrive this job?")
	if got := i.request("POST", "/messages/"+id+"/discard", nil); got.code != http.StatusSeeOther {
		t.Fatalf("discard = %d", got.code)
	}
	run(b, chromedp.Click(chromedp.CSS(":popover-open .main")))
	b.see("Nothing was changed: the job is not a dead letter.")
	b.click("Back to the job")
	b.see("Discarded")
}

func seeTheResult(t *testing.T, i *installation, b *browser) {
	i.relay()
	id := i.enqueue("jobs.echo", `{"hello": "world"}`)
	b.visit(i.url + "/messages/" + id.String())
	b.see("Waiting for ")
	i.worker()
	b.see(`"hello": "world"`)
	if n := eval[int](b, `performance.getEntriesByType("navigation").length`); n != 1 {
		t.Errorf("the page was loaded %d times, want it to have changed in its place", n)
	}
}

func readALargePayload(t *testing.T, i *installation, b *browser) {
	i.exec(`GRANT SELECT ON jetbox.outbox, jetbox.waiting, jetbox.scheduled TO jetbox_api`)
	id := i.enqueue("jobs.echo", `{"customer": "Ada Lovelace", "text": "`+strings.Repeat("é", 1_000_000)+`"}`)
	b.visit(i.url + "/messages/" + id.String())
	b.see("application/json, 2,000,0")
	b.see("Ada Lovelace")
	if n := eval[int](b, `fetch(document.querySelector("[download]").href).then((r) => r.json()).then((p) => p.text.length)`); n != 1_000_000 {
		t.Errorf("the file has %d letters, want all of them", n)
	}
}
