package dashboard_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// centre returns the screen coordinates of the middle of a button or link.
func (b *browser) centre(selector string) (x, y float64) {
	b.t.Helper()
	at := eval[[]float64](b, `(() => { const r = document.querySelector(`+"`"+selector+"`"+`).getBoundingClientRect(); return [r.x + r.width / 2, r.y + r.height / 2] })()`)
	return at[0], at[1]
}

// A warning that appears above a list must not move a different row under the pointer.
func pointAtAButton(t *testing.T, i *installation, b *browser) {
	i.relay()
	first, second := i.enqueue("jobs.film", `{}`), i.enqueue("jobs.film", `{}`)
	i.until(i.enqueue("jobs.film", `{}`), "sent") // this one waits, so the page has a warning from the start
	i.exec(`INSERT INTO jetbox.running (message_id, consumer, subject, worker, attempt, started_at, expires_at)
		SELECT id, 'worker', 'jobs.film', 'api-2/17', 1, now() - interval '1 minute' * n, now() + interval '1 hour' FROM unnest($1::uuid[]) WITH ORDINALITY AS m (id, n)`, []string{first.String(), second.String()})
	b.visit(i.url)
	b.see("Running now")
	b.see("No worker is processing jobs.")
	button := `[popovertarget="cancel-` + first.String() + `"]`
	x, y := b.centre(button)
	run(b, chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, x, y))
	for _, change := range []struct{ path, shows string }{{"/pause", "The relay is paused"}, {"/resume", "1 problem found"}} {
		if got := i.request("POST", change.path, url.Values{"for": {"1h"}}); got.code != http.StatusSeeOther {
			t.Fatalf("POST %s = %d", change.path, got.code)
		}
		b.see(change.shows)
		if newX, newY := b.centre(button); newX != x || newY < y-1 || newY > y+1 {
			t.Errorf("after POST %s the button is at %.0f, %.0f, want it to stay at %.0f, %.0f", change.path, newX, newY, x, y)
		}
	}
	run(b, chromedp.MouseClickXY(x, y))
	b.see("Cancel this job?")
	dialog := eval[string](b, `document.querySelector(":popover-open").innerText`)
	for _, want := range []string{first.String(), "jobs.film", "ada"} {
		if !strings.Contains(dialog, want) {
			t.Errorf("the dialog says %q, want it to name %s", dialog, want)
		}
	}
}

func chooseWhileTimesGoOn(t *testing.T, i *installation, b *browser) {
	i.enqueue("jobs.echo", `{}`)
	b.visit(i.url)
	b.see("1 job is waiting to be published (for ")
	const why = `document.querySelector("#holdups li p").innerText`
	goesOn := func(text string) {
		t.Helper()
		before := eval[string](b, text)
		testenv.Eventually(t, "the time to go on", func() bool { return eval[string](b, text) != before })
	}
	run(b, chromedp.Evaluate[*string](`getSelection().selectAllChildren(document.querySelector("#holdups code"))`))
	goesOn(why)
	if got := eval[string](b, `getSelection().toString()`); got != "jetbox relay" {
		t.Errorf("the selected text is %q, want the command as before", got)
	}

	i.relay()
	i.worker()
	id := i.enqueue("jobs.invoice", `{}`)
	b.visit(i.url + "/messages/" + id.String())
	b.see("attempt 2 of 5, in ")
	run(b, chromedp.Focus(chromedp.CSS(`[popovertarget^="try-"]`)))
	goesOn(`document.querySelector("#now").innerText`)
	run(b, chromedp.KeyEvent(kb.Enter))
	b.see("Retry this job")
	run(b, chromedp.KeyEvent(kb.Enter))
	b.see("Attempt 2 failed")
}

// The second click may land on the dialog that the first click opened.
func clickTwice(t *testing.T, i *installation, b *browser) {
	i.bury(1, "jobs.report", "no template")
	id := query[string](i, `SELECT message_id::text FROM jetbox.dead_letter`)
	b.visit(i.url + "/messages/" + id)
	b.see("no template")
	x, y := b.centre(`[popovertarget^="redrive-"]`)
	run(b, chromedp.MouseClickXY(x, y))
	run(b, chromedp.MouseClickXY(x, y, chromedp.ClickCount(2)))
	b.see("Redrive this job?")
	x, y = b.centre(`:popover-open .main`)
	run(b, chromedp.MouseClickXY(x, y, chromedp.ClickCount(2)))
	if n := query[int](i, `SELECT count(*) FROM jetbox.dead_letter`); n != 1 || !eval[bool](b, `document.querySelector(":popover-open") !== null`) {
		t.Error("the second click has answered the question")
	}
	run(b, chromedp.MouseClickXY(x, y))
	b.see("Redriven.")
}
