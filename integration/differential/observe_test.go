package differential

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

func observeEffects(ctx context.Context, in *installation) ([]string, error) {
	return in.lines(ctx, `SELECT concat_ws(' ', 'effect', subject, key, name, detail) FROM app.effect`)
}

const orderSQL = `
SELECT format('order of the effects of %s: %s', key, string_agg(right(name, 3), ' ' ORDER BY seq))
FROM app.effect WHERE subject LIKE 'jobs.run.ordered.%' GROUP BY key`

func observeOrder(ctx context.Context, in *installation) ([]string, error) {
	return in.lines(ctx, orderSQL)
}

// deadLettersSQL lists the dead letters. For the rounds in $1, it omits the number of attempts and the reason, because a crash
// may have interrupted an attempt. Addresses and IDs in a reason are masked, because they differ between the installations.
const deadLettersSQL = `
SELECT concat_ws(' ', 'dead letter', d.subject, d.key, coalesce(m.name, d.payload::text), CASE WHEN NOT coalesce(m.name ^@ ANY ($1), false) THEN
	format('of %s after %s attempts: %s', d.consumer, d.attempts, regexp_replace(d.reason, '127\.0\.0\.1:\d+|[0-9a-f-]{36}', '...', 'g')) END)
FROM jetbox.dead_letter d LEFT JOIN app.sent m ON m.id = d.message_id`

func observeDeadLetters(ctx context.Context, in *installation) ([]string, error) {
	return in.lines(ctx, deadLettersSQL, in.roundsWithCrashes())
}

// roundsWithCrashes returns the name prefixes of the rounds in which a process was killed.
func (in *installation) roundsWithCrashes() []string {
	prefixes := []string{}
	for round, crashed := range in.crashed {
		if crashed {
			prefixes = append(prefixes, fmt.Sprintf("round%d/", round))
		}
	}
	return prefixes
}

// observeCalls returns one line per external call, and the order of the calls for each ordered key. A crash may cause a
// call to be repeated. For a round with crashes, observeCalls therefore reports only which messages had calls, not how
// many. It also ignores consecutive calls for the same message when it reports the order.
func observeCalls(_ context.Context, in *installation) ([]string, error) {
	var lines []string
	order, crashes := map[string][]string{}, in.roundsWithCrashes()
	for _, c := range in.endpoint.recorded() {
		line := fmt.Sprintf("call %s %s", c.subject, c.name)
		crashed := slices.ContainsFunc(crashes, func(prefix string) bool { return strings.HasPrefix(c.name, prefix) })
		if !crashed || !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
		if !crashed && c.subject == fullSubject(concurrencyLimit.subject) && c.concurrent > concurrencyLimit.atOnce {
			lines = append(lines, "over the concurrency limit: "+line)
		}
		if strings.HasPrefix(c.subject, "jobs.run.ordered.") {
			order[c.key] = append(order[c.key], path.Base(c.name))
		}
	}
	for key, numbers := range order {
		lines = append(lines, fmt.Sprintf("order of the calls of %s: %v", key, slices.Compact(numbers)))
	}
	return lines, nil
}

// messagesSQL lists the state of each message. In the result of a merged message, it replaces the ID with a name. It does not
// distinguish whether an unfinished message is waiting in Postgres or in the broker.
const messagesSQL = `
SELECT concat_ws(' ', 'message', m.name, CASE WHEN s.status IN ('queued', 'sent') THEN 'unfinished' ELSE s.status END,
	coalesce((SELECT 'into ' || o.name FROM app.sent o WHERE o.id::text = s.result->>'merged_into'), s.result::text))
FROM app.sent m LEFT JOIN jetbox.job_status(ARRAY (SELECT id FROM app.sent)) s USING (id)`

func observeMessages(ctx context.Context, in *installation) ([]string, error) {
	return in.lines(ctx, messagesSQL)
}

// status holds the fields of jetbox status --json that contain no process names or timestamps.
type status struct {
	Outbox struct {
		Pending, Scheduled int
		PausedUntil        *string `json:"paused_until"`
	}
	Broker struct {
		Stream, Consumer, Error string
		Waiting                 int
		InFlight                int `json:"in_flight"`
		Paused                  bool
	}
	Inbox []struct {
		Consumer            string
		Processed, Retrying int
		DeadLetters         int `json:"dead_letters"`
	}
	Running   []struct{ Subject string } `json:"at_work"`
	Awaited   []struct{ Subject string }
	Subjects  []map[string]any
	Schedules []struct {
		Name, Cron, Subject, Error string
		Paused                     bool
	}
	Problems []problem `json:"hold_ups"`
}

type problem struct {
	Level, Check, Stream, Consumer, Subject string
	Messages                                int
	Why                                     string
}

// withoutReasons replaces all dead-letter problems with a single problem that has no details. jetbox status groups dead
// letters by reason and reports at most three groups, so the details differ if a crash changes a dead letter's reason.
func withoutReasons(problems []problem) []problem {
	const check = "dead_letters"
	others := slices.DeleteFunc(slices.Clone(problems), func(p problem) bool { return p.Check == check })
	if len(others) < len(problems) {
		others = append(others, problem{Check: check})
	}
	return others
}

// readStatus runs jetbox status.
func (in *installation) readStatus(ctx context.Context) (s status, err error) {
	out, err := in.output(ctx, "status", "--json")
	if err != nil {
		return s, err
	}
	if err := json.Unmarshal(out, &s); err != nil {
		return s, fmt.Errorf("parse the output of jetbox status: %w", err)
	}
	return s, nil
}

// describeStatus reads the status, and returns a line about pauses and a line for each sign that the installation is still recovering.
func (in *installation) describeStatus(ctx context.Context) (s status, lines []string, err error) {
	if s, err = in.readStatus(ctx); err != nil {
		return s, nil, err
	}
	if s.Broker.Error != "" {
		lines = append(lines, unsettled+s.Broker.Error)
	}
	inFlight := s.Broker.InFlight
	if s.Broker.Paused { // NATS also counts the messages that the workers have returned to it, until the pause ends
		if inFlight, err = in.heldByWorkers(ctx); err != nil {
			return s, nil, err
		}
	}
	if s.Outbox.Pending > 0 || inFlight > 0 {
		lines = append(lines, fmt.Sprintf("%s%d messages are pending and %d are in flight", unsettled, s.Outbox.Pending, inFlight))
	}
	return s, append(lines, fmt.Sprintf("status: relay paused %t, consumer paused %t", s.Outbox.PausedUntil != nil, s.Broker.Paused)), nil
}

var inFlightGauge = regexp.MustCompile(`(?m)^inbox_in_flight_messages\{.*\} (\d+)$`)

// heldByWorkers returns the number of deliveries that the running processes have received and not yet settled.
func (in *installation) heldByWorkers(ctx context.Context) (held int, err error) {
	for _, p := range in.running {
		metrics, err := p.metrics(ctx)
		if err != nil {
			return 0, fmt.Errorf("read the metrics of %s: %w", p.Name, err)
		}
		for _, match := range inFlightGauge.FindAllSubmatch(metrics, -1) {
			n, _ := strconv.Atoi(string(match[1])) // the pattern matches only digits
			held += n
		}
	}
	return held, nil
}

// metrics returns the process's page /metrics. It is empty if the process does not serve HTTP yet.
func (u *up) metrics(ctx context.Context) ([]byte, error) {
	address, err := u.address()
	if address == "" {
		return nil, err
	}
	response, err := httpGet(ctx, address, "/metrics")
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the response is %s", response.Status)
	}
	return io.ReadAll(response.Body)
}

func observePause(ctx context.Context, in *installation) ([]string, error) {
	_, lines, err := in.describeStatus(ctx)
	return lines, err
}

func observeStatus(ctx context.Context, in *installation) ([]string, error) {
	s, lines, err := in.describeStatus(ctx)
	if err != nil {
		return nil, err
	}
	if s.Broker.Waiting > 0 {
		lines = append(lines, fmt.Sprintf("%s%d messages are waiting for the worker", unsettled, s.Broker.Waiting))
	}
	for i := range s.Problems {
		s.Problems[i].Why = "" // it contains ages
	}
	if len(in.roundsWithCrashes()) > 0 {
		s.Problems = withoutReasons(s.Problems)
	}
	lines = append(lines, fmt.Sprintf("status: %d scheduled, consumer %s of stream %s", s.Outbox.Scheduled, s.Broker.Consumer, s.Broker.Stream))
	return slices.Concat(lines, describeEach("inbox", s.Inbox), describeEach("running", s.Running), describeEach("awaited", s.Awaited),
		describeEach("subject", s.Subjects), describeEach("schedule", s.Schedules), describeEach("problem", s.Problems)), nil
}

func describeEach[T any](kind string, list []T) (lines []string) {
	for _, entry := range list {
		lines = append(lines, fmt.Sprintf("status: %s %+v", kind, entry))
	}
	return lines
}
