package dashboard_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/jetboxhq/jetbox/internal/admin/dashboard"
)

const placedID = "5e1f0000-0000-4000-8000-000000000001"

// publish publishes the event placedID to two listeners, and enqueues another job directly. It returns the ID of the event's job on jobs.mail.
func (i *installation) publish() string {
	i.exec(`INSERT INTO jetbox.listener (subject, pattern, program) VALUES ('jobs.mail', 'orders.placed', 'shop'), ('jobs.search', 'orders.>', 'shop');
		SELECT jetbox.publish('orders.placed', '"secret"', headers => '{"Token": "secret"}', message_id => '` + placedID + `');
		SELECT jetbox.enqueue('jobs.mail', '1')`)
	return query[string](i, `SELECT jetbox.event_job_id($1, 'orders.placed', 'jobs.mail')::text`, placedID)
}

func TestDashboard_FindsTheJobsOfAnEventWhilePayloadsAreHidden(t *testing.T) {
	t.Parallel()
	i := install(t, func(c *dashboard.Config) { c.HidePayloads = true })
	mail := i.publish()
	for _, path := range []string{"/messages?q=" + placedID, "/messages/" + placedID} {
		if got := i.request("GET", path, nil); got.code != http.StatusSeeOther || !strings.HasSuffix(got.header.Get("Location"), "messages?event="+placedID) {
			t.Errorf("%s = %d to %q, want the event's jobs", path, got.code, got.header.Get("Location"))
		}
	}
	for _, path := range []string{"/messages?q=orders.placed", "/messages?event=orders.placed", "/messages?event=" + placedID} {
		if got := i.request("GET", path, nil).body; strings.Count(got, "data-key=") != 2 || strings.Contains(got, "Redrive matching") {
			t.Errorf("%s = %s, want two jobs, and no redrive that ignores the event", path, got)
		}
	}
	got := i.request("GET", "/messages/"+mail, nil).body
	for _, want := range []string{"<code>orders.placed</code>", "<code>" + placedID + "</code>", `jobs.search</a> <span class="badge plain">waiting</span>`} {
		if !strings.Contains(got, want) || strings.Contains(got, "secret") {
			t.Errorf("the job's page = %s, want %s and no other header", got, want)
		}
	}
}

func cancelTheJobsOfAnEvent(_ *testing.T, i *installation, b *browser) {
	i.publish()
	b.visit(i.url + "/")
	run(b, chromedp.SendKeys(chromedp.CSS("input[type=search]"), "orders.placed"+kb.Enter))
	b.see("Jobs matching")
	b.click("jobs.mail")
	b.see("Same event")
	b.click(placedID)
	b.see("Jobs of event")
	b.click("Cancel all matches…")
	b.see("Cancel 2 jobs?")
	b.click("Cancel 2 jobs")
	b.see("Cancelled 2 jobs.")
}

func followAListenerToItsJobs(t *testing.T, i *installation, b *browser) {
	i.publish()
	b.visit(i.url + "/workers")
	b.see("no known process has its handler")
	b.click("jobs.mail")
	b.see("Jobs of event")
	if n := eval[int](b, `document.querySelectorAll("#messages tbody tr").length`); n != 1 {
		t.Errorf("the list has %d jobs, want only the one that the event created", n)
	}
}
