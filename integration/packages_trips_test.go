package integration_test

import (
	"encoding/binary"
	"regexp"
	"slices"
	"strings"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// roundTrips is the number of round trips to Postgres that a transactional job with one statement makes, from BEGIN to COMMIT.
type roundTrips struct {
	withoutResult, withResult int
	inlinesResult             bool // the library puts all parameters into the SQL text
}

// claims returns a check of these numbers. The application must have the jobs of packages_transactions_test.go.
func (want roundTrips) claims() claims {
	return claims{"NeedsFewRoundTripsThroughPgBouncer": func(d *deployment) {
		proxy := startFaultyProxy(d.t, testenv.StartPgBouncer(d.t, d.db.Config().ConnConfig, "transaction", 5).URL)
		d.env = append(d.env, "DIRECT_URL="+d.url, "DATABASE_URL="+proxy.url)
		d.replica("worker")
		for _, job := range []struct {
			name, steps string
			want        int
		}{{"without a result", "write 1", want.withoutResult}, {"with a result", "write 2; huge", want.withResult}} {
			d.await("done", stateOfJob, d.send("script", transactionRule{claim: job.name, first: job.steps}.payload(d.t)))
			trips := proxy.transactionWith(job.name)
			if len(trips) != job.want {
				d.t.Errorf("a job %s took %d round trips, want %d: %.200q", job.name, len(trips), job.want, trips)
			}
			if !want.inlinesResult && strings.Contains(strings.Join(trips, ""), "xxxxxxxx") {
				d.t.Errorf("the result is part of the SQL text: %.200q", trips)
			}
		}
		d.await("1 2", `SELECT string_agg(n::text, ' ' ORDER BY n) FROM effect`)
	}}
}

var commitStatement = regexp.MustCompile(`(?i)commit;?\x00`)

// transactionWith returns the SQL of each round trip of the transaction that contains text, or nil if none has committed.
func (p *faultyProxy) transactionWith(text string) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, sent := range p.sent {
		for trips := splitRoundTrips(sent); slices.ContainsFunc(trips, commitStatement.MatchString); {
			end := slices.IndexFunc(trips, commitStatement.MatchString) + 1
			begin := slices.IndexFunc(trips[:end], beginStatement.MatchString)
			if begin >= 0 && strings.Contains(strings.Join(trips[begin:end], ""), text) {
				return trips[begin:end]
			}
			trips = trips[end:]
		}
	}
	return nil
}

// splitRoundTrips returns the SQL that a client has sent before each Query or Sync message. It omits bound parameters.
func splitRoundTrips(sent []byte) (trips []string) {
	sql := ""
	for len(sent) >= 5 {
		kind := sent[0]
		if kind != 0 { // the messages that open a connection have no type
			sent = sent[1:]
		}
		size := min(int(binary.BigEndian.Uint32(sent)), len(sent))
		if kind == 'Q' || kind == 'P' {
			sql += string(sent[4:size])
		}
		if kind == 'Q' || kind == 'S' {
			trips, sql = append(trips, sql), ""
		}
		sent = sent[size:]
	}
	return trips
}
