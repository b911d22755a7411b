package dashboard_test

import (
	"html"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// tabTo presses the tab key until an element with this label has the focus.
func (b *browser) tabTo(label string) {
	b.t.Helper()
	for range 80 {
		run(b, chromedp.KeyEvent(kb.Tab))
		focused := eval[string](b, `(e => e.ariaLabel ?? (e.labels?.[0] ?? e).textContent)(document.activeElement).trim()`)
		if focused == label {
			return
		}
	}
	b.t.Fatalf("the tab key never reaches %q", label)
}

func (b *browser) activate(label string) {
	b.t.Helper()
	b.tabTo(label)
	run(b, chromedp.KeyEvent(kb.Enter))
}

func pauseAndCancelByKeyboard(t *testing.T, i *installation, b *browser) {
	i.relay()
	i.worker()
	i.until(i.enqueue("jobs.echo", `{}`), "done")
	b.visit(i.url)
	b.see("Queue default (consumer worker)")
	i.enqueue("jobs.report", `"x"`)
	testenv.Eventually(t, "a new subject to appear in the table", func() bool {
		return strings.Contains(eval[string](b, `document.getElementById("queues").textContent`), "1 dead in jobs.report")
	})
	b.activate("Pause jobs.echo")
	b.see("Pause jobs.echo?")
	b.activate("Pause")
	b.see("The subject jobs.echo is paused")

	i.exec(`INSERT INTO jetbox.outbox (subject, key, payload) SELECT 'jobs.echo', 'k' || n % 2, '{}' FROM generate_series(1, 5) n`)
	testenv.Eventually(t, "the table to count the jobs", func() bool {
		return strings.Contains(eval[string](b, `document.getElementById("queues").textContent`), "5 waiting in jobs.echo")
	})
	b.activate("5 waiting in jobs.echo")
	b.see("Cancel all matches")
	b.tabTo("Key")
	run(b, chromedp.KeyEvent("k1"+kb.Enter))
	testenv.Eventually(t, "the filtered list", func() bool { return eval[int](b, `document.querySelectorAll("#messages tbody tr").length`) == 3 })
	b.activate("Cancel all matches…")
	b.see("Cancel 3 jobs?")
	b.activate("Cancel 3 jobs")
	b.see("Cancelled 3 jobs.")

	b.visit(i.url)
	b.activate("Resume jobs.echo")
	b.see("Resumed.")
	testenv.Eventually(t, "the other jobs", func() bool {
		return query[int](i, `SELECT count(*) FROM jetbox.inbox WHERE cancelled IS NOT TRUE`) == 3
	})
}

var countLink = regexp.MustCompile(`<a href="(messages\?[^"]+)">(\d+)<span class="spoken"> (waiting|running|retrying|dead)<`)

func TestQueues_LinkEachCountToAListOfThatLength(t *testing.T) {
	t.Parallel()
	i := install(t)
	i.relay()
	stop := i.worker()
	for range 2 {
		i.enqueue("jobs.invoice", `{}`)
	}
	i.until(i.enqueue("jobs.report", `"x"`), "dead")
	testenv.Eventually(t, "the retries", func() bool { return query[int](i, `SELECT count(*) FROM jetbox.waiting`) == 2 })
	stop()
	for range 3 {
		i.until(i.enqueue("jobs.echo", `{}`), "sent")
	}
	links := countLink.FindAllStringSubmatch(i.request("GET", "/", nil).body, -1)
	var counts []string
	for _, link := range links {
		counts = append(counts, link[2])
		if n, _ := i.lists("/" + html.UnescapeString(link[1])); strconv.Itoa(n) != link[2] {
			t.Errorf("the table says %s %s, but %s lists %d", link[2], link[3], link[1], n)
		}
	}
	if got, want := strings.Join(counts, ""), "3021"+"3000"+"0020"+"0001"; got != want {
		t.Errorf("the counts of the queue, jobs.echo, jobs.invoice and jobs.report = %s, want %s", got, want)
	}
}

func TestFlow_ShowsRatesInTheFirstMinuteAndThePeakOnceTheWorkerHasReported(t *testing.T) {
	t.Parallel()
	i := install(t)
	i.relay()
	stop := i.worker()
	i.exec(`INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.echo', '{}' FROM generate_series(1, 600)`)
	testenv.Eventually(t, "the jobs", func() bool { return query[int](i, `SELECT count(*) FROM jetbox.inbox`) == 600 })
	page := i.request("GET", "/", nil).body
	if strings.Contains(page, "<strong>0</strong> done") || strings.Contains(page, ">0 enqueued per second") {
		t.Errorf("the first page shows a rate of zero: %s", page)
	}
	stop()
	testenv.Eventually(t, "the charts to show the jobs", func() bool {
		page = i.request("GET", "/", nil).body
		return strings.Contains(page, "Peak in the last hour: ") && !strings.Contains(page, "Peak in the last hour: 0 per second") && strings.Contains(page, `<path class="first" d="M`)
	})
}
