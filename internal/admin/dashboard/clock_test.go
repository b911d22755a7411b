package dashboard_test

import (
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
)

func onTheVisitorsClock(t *testing.T, i *installation, b *browser) {
	tokyo, err := time.LoadLocation("Asia/Tokyo")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := chromedp.Call(b.ctx, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: tokyo.String()}); err != nil {
		t.Fatal(err)
	}
	at := time.Date(2027, 7, 3, 20, 30, 0, 0, time.UTC)
	i.exec(`SELECT jetbox.every('nightly', '30 22 3 7 *', 'jobs.report', '{}', time_zone => 'Europe/Berlin')`)
	i.exec(`UPDATE jetbox.repeat SET next_at = $1`, at)
	b.visit(i.url + "/schedules")
	b.see("Time zone: Asia/Tokyo")
	b.see("4 Jul 05:30:00")
	b.see("Europe/Berlin, next on 3 Jul 22:30")
	if title := eval[string](b, `document.querySelector("time[data-clock]").title`); title != "2027-07-03 20:30:00 UTC" {
		t.Errorf("the time shows %q to those who point at it, want it in UTC", title)
	}
	// The description of what a message is waiting for also uses the visitor's time zone.
	later := i.enqueue("jobs.pay", `{}`)
	i.exec(`INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, since, until) VALUES ($1, 'worker', 'jobs.pay', 1, now() - interval '3 minutes', now() + interval '1 hour')`, later)
	b.visit(i.url + "/messages/" + later.String())
	b.see("Waiting for its answer (requested 3 min")
	if text := eval[string](b, `document.querySelector("#now").innerText`); strings.Contains(text, "UTC") {
		t.Errorf("the page says %q, want the visitor's clock alone", text)
	}
	// A time that is entered in the filter form is interpreted in the visitor's time zone too.
	i.enqueue("jobs.echo", `{}`)
	b.visit(i.url + "/messages")
	b.click("Filter")
	for _, tt := range []struct {
		before time.Duration
		want   string
	}{{-time.Hour, "No matching jobs"}, {time.Hour, "jobs.echo"}} {
		run(b, chromedp.SetValue(chromedp.CSS("#before"), time.Now().Add(tt.before).In(tokyo).Format("2006-01-02T15:04")))
		b.click("Apply")
		b.see(tt.want)
	}
}
