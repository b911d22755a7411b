package dashboard_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/lab/chromium"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// Each walk is a scenario in which a user opens pages, clicks and reads in a real browser.
func TestDashboard_InABrowser(t *testing.T) {
	t.Parallel()
	program := chromium.Start(t)
	t.Run("walks", func(t *testing.T) { // this group keeps the browser running until all walks have finished
		for name, walk := range map[string]func(*testing.T, *installation, *browser){
			"shows a message that comes while somebody looks":    seeAMessageComeLive,
			"finds a message by its ID, its key and its subject": findAMessage,
			"tells when a message that failed is tried again":    seeTheNextAttempt,
			"redrives a group of dead letters":                   redriveAGroup,
			"tries all messages of a hold-up at once":            tryAllNow,
			"shows what is at work, and cancels it":              cancelWhatIsAtWork,
			"finds the jobs of an event, and cancels them":       cancelTheJobsOfAnEvent,
			"leads from a listener to its jobs":                  followAListenerToItsJobs,
			"shows times on the visitor's clock":                 onTheVisitorsClock,
			"lets a reader see and change nothing":               readOnly,
			"works without JavaScript":                           withoutJavaScript,
			"fits a phone":                                       onAPhone,
			"pauses a subject and cancels its jobs by keyboard":  pauseAndCancelByKeyboard,
			"shows the same figures everywhere under load":       compareFiguresUnderLoad,
			"shows a chart's values and the jobs of a spike":     exploreTheCharts,
			"leads from a chart to the errors of recovered jobs": findTheErrorsOfRecoveredJobs,
			"works by keyboard alone":                            byKeyboard,
			"keeps a list still while somebody points at it":     pointAtAList,
			"is accessible, in the light and in the dark":        accessible,
			"leaves what somebody points at where it is":         pointAtAButton,
			"leaves the focus and a selection to the visitor":    chooseWhileTimesGoOn,
			"opens a dialog at a double click":                   clickTwice,
			"says on each page that the server is away":          loseTheServer,
			"shows a page as soon as Postgres answers":           openInAnOutage,
			"tells a screen reader what changes":                 listen,
			"says that a colleague was faster":                   comeTooLate,
			"shows the result of a message that one watches":     seeTheResult,
			"shows the beginning of a large payload":             readALargePayload,
			"runs nothing that a message carries":                storedScripts,
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				i := install(t)
				walk(t, i, open(t, program))
			})
		}
	})
}

func seeAMessageComeLive(t *testing.T, i *installation, b *browser) {
	b.visit(i.url)
	b.see("No relay is running.")
	b.see("No jobs yet")
	i.relay()
	i.worker()
	b.see("No problems found.")
	i.enqueue("jobs.echo", `{"hello": "world"}`)
	b.see("jobs.echo")
	b.see("done")
	if n := eval[int](b, `performance.getEntriesByType("navigation").length`); n != 1 {
		t.Errorf("the page was loaded %d times, want it to have changed in its place", n)
	}
}

func findAMessage(_ *testing.T, i *installation, b *browser) {
	i.exec(`GRANT SELECT ON jetbox.outbox TO jetbox_api`) // allows the dashboard to read payloads too
	i.relay()
	i.worker()
	id := i.enqueue("jobs.echo", `{"hello": "world"}`)
	i.enqueue("jobs.other", `{}`)
	i.until(id, "done")
	b.visit(i.url + "/workers")
	search := func(text string) {
		run(b, chromedp.SetValue(chromedp.CSS("[name=q]"), text))
		run(b, chromedp.Submit(chromedp.CSS("[role=search]")))
	}
	search(id.String())
	b.see("Published to NATS")
	b.see(`"hello": "world"`)
	search("jobs.echo")
	b.see("Jobs matching")
	b.click("jobs.echo")
	b.see(id.String())
	search("ada")
	b.see("jobs.other")
}

func seeTheNextAttempt(_ *testing.T, i *installation, b *browser) {
	i.relay()
	i.worker()
	id := i.enqueue("jobs.invoice", `{"amount": 129}`)
	b.visit(i.url + "/messages/" + id.String())
	b.see("Attempt 1 failed")
	b.see("429 Too Many Requests")
	b.see("attempt 2 of 5, in ")
}

func redriveAGroup(t *testing.T, i *installation, b *browser) {
	i.relay()
	stop := i.worker()
	for range 3 {
		i.until(i.enqueue("jobs.report", `"monthly"`), "dead")
	}
	other := i.enqueue("jobs.report", `"weekly"`)
	i.until(other, "dead")
	stop()
	b.visit(i.url)
	b.click("Dead letters 4")
	b.click("no template monthly")
	b.click("Redrive…")
	b.see("Redrive 3 dead letters?")
	b.see("no template monthly")
	b.click("Redrive 3")
	b.see("3 of 3 dead letters redriven")
	if n := query[int](i, `SELECT count(*) FROM jetbox.dead_letter`); n != 1 {
		t.Errorf("%d letters are left, want the other one", n)
	}
	if n := query[int](i, `SELECT count(*) FROM jetbox.operator_action WHERE action = 'redrive' AND actor = 'anonymous'`); n != 3 {
		t.Errorf("the audit has %d lines, want 3", n)
	}
	b.visit(i.url + "/messages/" + other.String())
	b.click("Discard")
	b.see("Discard this dead letter?")
	run(b, chromedp.Click(chromedp.CSS(":popover-open .main")))
	b.see("Discarded")
}

// tryAllNow simulates an operator who uses the keyboard to retry all failed messages after an outage of an external
// service.
func tryAllNow(t *testing.T, i *installation, b *browser) {
	i.relay()
	i.worker()
	for range 3 {
		i.enqueue("jobs.invoice", `{"amount": 129}`)
	}
	attempts := func() int { return query[int](i, `SELECT count(*) FROM jetbox.failed_attempt`) }
	b.visit(i.url)
	b.see("jobs.invoice is failing. 3 jobs have been failing")
	run(b, chromedp.Focus(chromedp.CSS(`#holdups [popovertarget^="retry-"]`)))
	run(b, chromedp.KeyEvent(kb.Enter))
	b.see("Retry 3 jobs on jobs.invoice now?")
	if got := attempts(); got != 3 {
		t.Errorf("%d attempts before the answer, want one of each message", got)
	}
	run(b, chromedp.KeyEvent(kb.Enter)) // the dialog has put the focus on its button
	b.see("The jobs are being retried.")
	b.awaitFocusOnStatus("The jobs are being retried.")
	testenv.Eventually(t, "the second attempts", func() bool { return attempts() == 6 })
}

func readOnly(t *testing.T, i *installation, b *browser) {
	i.relay()
	i.worker()
	id := i.enqueue("jobs.report", `"monthly"`)
	i.until(id, "dead")
	reader := i.token("reader", api.ScopeRead)
	page := i.url + "/messages/" + id.String()
	b.visit(page)
	b.see("Log in")
	run(b, chromedp.SendKeys(chromedp.CSS("#token"), "jetbox_wrong"+kb.Enter))
	b.see("This token is invalid")
	run(b, chromedp.SendKeys(chromedp.CSS("#token"), reader+kb.Enter))
	b.see("Became a dead letter") // the login has redirected to the page that the visitor first requested
	b.see("reader (read-only)")
	if text := eval[string](b, `document.body.innerText`); strings.Contains(text, "monthly\"") || strings.Contains(text, "Redrive") {
		t.Errorf("a reader sees a payload, or what they may not do:\n%s", text)
	}
	if got := eval[string](b, `document.cookie`); got != "" {
		t.Errorf("scripts can read the cookie: %s", got)
	}
	for _, path := range i.changes(id) {
		if code := eval[int](b, fmt.Sprintf(`fetch(%q, {method: "POST", body: new URLSearchParams()}).then((r) => r.status)`, path)); code != 403 {
			t.Errorf("POST %s = %d, want 403", path, code)
		}
	}
	b.click("Log out")
	b.see("Token")
	b.visit(page)
	b.see("Token")
}

func withoutJavaScript(_ *testing.T, i *installation, b *browser) {
	i.relay()
	id := i.enqueue("jobs.echo", `{}`)
	i.until(id, "sent")
	b.withoutScripts()
	b.visit(i.url)
	b.reload("No worker is processing jobs.")
	b.reload("1 job is waiting to start")
	b.click("Waiting")
	b.click("jobs.echo")
	b.see("a consumer (none matches jobs.echo)")
	b.click("Cancel")
	b.see("No worker will run it.")
	run(b, chromedp.Click(chromedp.CSS(":popover-open .main")))
	b.see("cancelled")
	i.until(id, "cancelled")
	b.click("Workers")
	b.click("Pause the relay")
	run(b, chromedp.Click(chromedp.CSS(":popover-open .main")))
	b.see("Resume the relay")
	b.click("Flow")
	b.see("The relay is paused for another")
	b.click("Resume")
	b.reload("No problems found.")
}

func onAPhone(t *testing.T, i *installation, b *browser) {
	paths := i.populated()
	for _, phone := range []int64{360, 390} {
		run(b, chromedp.EmulateViewport(phone, 844, chromedp.EmulateMobile))
		for _, path := range paths {
			b.visit(i.url + path)
			if width := eval[int64](b, `document.documentElement.scrollWidth`); width > phone {
				t.Errorf("%s is %d pixels wide, want %d", path, width, phone)
			}
			if out := eval[[]string](b, `[...document.querySelectorAll(".top a")].filter((a) => a.getBoundingClientRect().right > innerWidth).map((a) => a.innerText)`); len(out) > 0 {
				t.Errorf("%s, %d pixels wide, cuts off %s", path, phone, out)
			}
		}
	}
}

func byKeyboard(t *testing.T, i *installation, b *browser) {
	i.relay()
	id := i.enqueue("jobs.echo", `{}`)
	i.until(id, "sent")
	b.visit(i.url)
	// tab presses the Tab key until the element with the given text has the focus, and checks that the focus is visible.
	tab := func(text string) {
		t.Helper()
		for range 60 {
			run(b, chromedp.KeyEvent(kb.Tab))
			if eval[string](b, `document.activeElement.innerText.trim()`) == text {
				if eval[string](b, `getComputedStyle(document.activeElement).outlineStyle`) == "none" {
					t.Errorf("nobody sees that %q has the focus", text)
				}
				return
			}
		}
		t.Fatalf("the tab key never reaches %q", text)
	}
	tab("Skip to content")
	run(b, chromedp.KeyEvent(kb.Enter))
	tab("jobs.echo") // the skip link has bypassed the menu
	run(b, chromedp.KeyEvent(kb.Enter))
	b.see("History")
	tab("Cancel")
	run(b, chromedp.KeyEvent(kb.Enter))
	b.see("Cancel this job?")
	run(b, chromedp.KeyEvent(kb.Escape))
	i.until(id, "sent")
	run(b, chromedp.KeyEvent(kb.Enter)) // the focus is back on the button
	b.see("Cancel this job?")
	run(b, chromedp.KeyEvent(kb.Enter))
	i.until(id, "cancelled")
}

func pointAtAList(_ *testing.T, i *installation, b *browser) {
	i.enqueue("jobs.first", `{}`)
	b.visit(i.url)
	b.see("jobs.first")
	run(b, chromedp.Evaluate[*string](`document.querySelector("#messages a").focus()`))
	i.enqueue("jobs.second", `{}`)
	b.see("is paused while you use it")
	run(b, chromedp.Evaluate[*string](`document.activeElement.blur()`))
	b.see("jobs.second")
}

const evil = `<script>window.hit = 1</script><img src=x onerror="window.hit = 2">'"><svg onload="window.hit = 3">`

func storedScripts(t *testing.T, i *installation, b *browser) {
	i.exec(`GRANT SELECT ON jetbox.outbox TO jetbox_api`)
	id := i.enqueue("jobs.echo", `{}`)
	i.exec(`UPDATE jetbox.outbox SET key = $1, payload = to_json($1::text), headers = json_build_object('x', $1::text, 'traceparent', '00-<b>-<b>-01')`, evil)
	i.exec(`INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error) SELECT $1, $2, n, $2 FROM generate_series(1, 3) n`, id, evil)
	done := i.enqueue("jobs.echo", `{}`)
	i.exec(`INSERT INTO jetbox.inbox (message_id, consumer, day, subject, result) SELECT $1, $2, (now() AT TIME ZONE 'UTC')::date, $2, to_json($2::text)`, done, evil)
	dead := i.enqueue("jobs.echo", `{}`)
	i.exec(`INSERT INTO jetbox.dead_letter (message_id, consumer, subject, key, payload, reason, errors) SELECT $1, $2, $2, $2, to_json($2::text), $2, json_build_array(json_build_object('attempt', 1, 'at', now(), 'error', $2::text))`, dead, evil)
	i.exec(`INSERT INTO jetbox.running (message_id, consumer, subject, worker, attempt, expires_at, note) VALUES ($1, $2, $2, $2, 2, now() + interval '1 hour', $2)`, id, evil)
	i.exec(`INSERT INTO jetbox.daemon (name, kind, host, version, details) SELECT $1, $1, $1, $1, json_build_object('trouble', $1::text)`, evil)
	i.exec(`INSERT INTO jetbox.operator_action (actor, action, message_id) VALUES ($1, $1, $2)`, evil, done)
	for _, path := range []string{
		"/", "/messages?state=retrying", "/messages?q=" + escaped(evil), "/messages/" + id.String(), "/messages/" + done.String(), "/messages/" + dead.String(),
		"/dead-letters", "/dead-letters?reason=" + escaped(evil), "/dead-letters/redrive?reason=" + escaped(evil), "/workers", "/login?to=" + escaped(evil),
	} {
		b.visit(i.url + path)
		testenv.Eventually(t, path+" to be fetched again", func() bool { // the login page is not live
			return eval[bool](b, `!document.getElementById("live") || performance.getEntriesByType("resource").some((r) => r.initiatorType === "fetch")`)
		})
		if hit := eval[*int](b, `window.hit ?? null`); hit != nil {
			t.Errorf("%s ran what a message carries (%d)", path, *hit)
		}
		if n := eval[int](b, `document.querySelectorAll("main script, main img, main svg:not(.chart svg)").length`); n > 0 {
			t.Errorf("%s has %d elements that a message made", path, n)
		}
	}
}
