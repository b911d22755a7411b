package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/lab/usage"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const watchers = 5

// PagesResult is how quick the dashboard is, and what it costs that people look at it.
type PagesResult struct {
	Bench    string     `json:"bench"`
	History  int        `json:"history"` // rows of the outbox and of the inbox each
	Rate     int        `json:"rate"`    // messages that pass a second
	Pages    []PageTime `json:"pages"`
	Watchers int        `json:"watchers"`
	CPU      float64    `json:"cpu"` // what watchers take of one core, in the API's process and its sessions in Postgres
}

// PageTime is how long a page takes, in ms.
type PageTime struct {
	Path  string  `json:"path"`
	P50   float64 `json:"p50"`
	Worst float64 `json:"worst"`
}

func (r PagesResult) String() string {
	text := fmt.Sprintf("pages: %s rows each in the outbox and the inbox, %d jobs/s; %d viewers use %.1f %% of a core",
		count(float64(r.History)), r.Rate, r.Watchers, 100*r.CPU)
	for _, p := range r.Pages {
		text += fmt.Sprintf("\n  %-40s median %.0f ms, worst %.0f ms", p.Path, p.P50, p.Worst)
	}
	return text
}

func (l *lab) pages(ctx context.Context, report *Report) error {
	r := PagesResult{Bench: "pages", History: l.History[len(l.History)-1], Rate: l.Rate, Watchers: watchers}
	err := l.atWork(ctx, func(ctx context.Context) error {
		if err := l.fill(ctx, r.History, doneSQL); err != nil {
			return err
		}
		return while(ctx, l.pass, func(ctx context.Context) error { return l.measurePages(ctx, &r) })
	})
	report.Results = append(report.Results, r)
	return err
}

func (l *lab) measurePages(ctx context.Context, r *PagesResult) error {
	_, err := l.serve(ctx, func(url string) (err error) {
		r.Pages, err = l.timePages(ctx, url)
		return err
	})
	if err != nil {
		return err
	}
	alone, err := l.serve(ctx, func(string) error {
		wait.Sleep(ctx, l.Duration)
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	watched, err := l.serve(ctx, func(url string) error { return l.watch(ctx, url) })
	r.CPU = round((watched-alone)/l.Duration.Seconds(), 4)
	return err
}

const doneSQL = `
WITH sent AS (` + historySQL + `)
INSERT INTO jetbox.inbox (message_id, consumer, day, subject, result, processed_at)
SELECT message_id, 'worker', (created_at AT TIME ZONE 'UTC')::date, $1, '{}', created_at + interval '3 ms' FROM sent`

func (l *lab) pass(ctx context.Context) error {
	return paced(ctx, 1, math.MaxInt, time.Now(), 10*time.Second/time.Duration(l.Rate), func(ctx context.Context, _ int) error {
		return l.exec(ctx, "enqueue", enqueueSQL, subject(l.jobs, "work.pass"), l.payload(), 10)
	})
}

// serve runs the API while f does, and returns the processors' seconds of its process and its sessions in Postgres.
func (l *lab) serve(ctx context.Context, f func(url string) error) (cpu float64, err error) {
	api, err := l.start("api")
	if err != nil {
		return 0, err
	}
	url := ""
	err = wait.Until(ctx, time.Minute, func() (bool, error) {
		addr, err := l.logged("api", "http_addr")
		url = "http://" + addr
		return err == nil && get(ctx, url+"/readyz") == nil, err
	})
	if err == nil {
		err = f(url)
	}
	sessions, sessionsErr := l.sessionsCPU(ctx)
	err = errors.Join(err, sessionsErr, stop(api))
	return api.CPU().Seconds() + sessions, err
}

const sessionsSQL = `SELECT coalesce(array_agg(pid), '{}') FROM pg_stat_activity
WHERE application_name = 'jetbox api' AND datname = current_database()`

// sessionsCPU asks Linux about Postgres' processes. Those of another machine count as nothing.
func (l *lab) sessionsCPU(ctx context.Context) (seconds float64, err error) {
	var pids []int
	if err := l.db.QueryRow(ctx, sessionsSQL).Scan(&pids); err != nil {
		return 0, fmt.Errorf("sessions: %w", err)
	}
	for _, pid := range pids {
		seconds += usage.CPU(pid).Seconds()
	}
	return seconds, nil
}

func get(ctx context.Context, url string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, res.Body)
	if err = errors.Join(err, res.Body.Close()); err == nil && res.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", url, res.Status)
	}
	return err
}

const someMessageSQL = `SELECT message_id::text FROM jetbox.outbox ORDER BY xid DESC LIMIT 1`

func (l *lab) timePages(ctx context.Context, url string) (list []PageTime, err error) {
	var id string
	if err := l.db.QueryRow(ctx, someMessageSQL).Scan(&id); err != nil {
		return nil, fmt.Errorf("find a job: %w", err)
	}
	for _, path := range []string{
		"/", "/messages", "/messages?state=waiting", "/messages?state=retrying", "/messages?state=done", "/messages?state=dead",
		"/messages?q=" + subject(l.jobs, "work"), "/messages?q=customer-7", "/messages?q=nobody", "/messages/" + id, "/dead-letters", "/schedules", "/workers",
	} {
		var ms []float64
		for range 3 * l.Rounds {
			start := time.Now()
			if err := get(ctx, url+path); err != nil {
				return nil, err
			}
			ms = append(ms, msSince(start))
			wait.Sleep(ctx, 300*time.Millisecond) // not all from one look
		}
		list = append(list, PageTime{strings.ReplaceAll(path, id, "ID"), median(ms), quantile(ms, 1)})
	}
	return list, nil
}

func (l *lab) watch(ctx context.Context, url string) error {
	return together(ctx, watchers, func(ctx context.Context, _ int) error {
		for end := time.Now().Add(l.Duration); time.Now().Before(end); wait.Sleep(ctx, 2*time.Second) {
			if err := get(ctx, url+"/"); err != nil {
				return err
			}
		}
		return nil
	})
}
