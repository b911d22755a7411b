package holdups

import "regexp"

// These errors of HTTP handlers say how the service is that they call. Postgres reads these expressions, too.
const (
	call        = `^(?:handler timeout after \S+: )?http (\S+): `
	unreachable = call + `.*(?:connection refused|connection reset|no such host|timeout|deadline exceeded|unreachable|no route to host|EOF)`
	gateway     = call + `answered 50[234] `
	isAway      = unreachable + `|` + gateway
)

var (
	ofCall        = regexp.MustCompile(call)
	ofUnreachable = regexp.MustCompile(unreachable)
	ofAway        = regexp.MustCompile(isAway)
	ofAnswer      = regexp.MustCompile(call + `answered (5\d\d .*)$`)
)

// away reports that a service does nothing for any message, as far as its proxy or the network tells.
func away(err string) bool { return ofAway.MatchString(err) }

// called returns the service that an error is about, or nothing.
func called(err string) string {
	if m := ofCall.FindStringSubmatch(err); m != nil {
		return m[1]
	}
	return ""
}

// service says in the words of those who run it what is wrong with a service, or nothing if the error is about no service.
func service(err string) string {
	if ofUnreachable.MatchString(err) {
		return called(err) + " does not answer."
	}
	if m := ofAnswer.FindStringSubmatch(err); m != nil {
		return m[1] + " answers " + m[2] + "."
	}
	return ""
}

// remedies are what mends an error, where its text tells.
var remedies = []struct {
	err  *regexp.Regexp
	mend string
}{
	{regexp.MustCompile(call + `answered 40[13] `), "Renew the credentials that the worker sends to $1"},
	{regexp.MustCompile(call + `answered 30\d .* which is on (\S+)`), "Write the new address, which is on $2, into jetbox.yaml, and start the worker again"},
	{regexp.MustCompile(call + `answered 404 `), "See whether $1 still has the path that jetbox.yaml names"},
	{regexp.MustCompile(call + `answered 429 `), "If $1 cannot take more, set per_second for the subject in jetbox.yaml"},
	{regexp.MustCompile(call + `.*certificate has expired`), "Renew the certificate of $1"},
	{regexp.MustCompile(isAway), "Mend the service"},
	{regexp.MustCompile(`standby (\S+) is not connected`), "Start standby $1, or start the relay without --publish-after-standby"},
	{regexp.MustCompile(`^exec (\S+): fork/exec \S+: permission denied`), "Make $1 executable for the worker's user, as with chmod a+rx"},
	{regexp.MustCompile(`^exec .*[Nn]o space left on device`), "Make room on the disk of the worker"},
	{regexp.MustCompile(`canceling statement due to statement timeout`), "Raise statement_timeout of the worker's login, or make the handler's query faster"},
	{regexp.MustCompile(`exceeds temp_file_limit`), "Raise temp_file_limit of the worker's login, or work_mem, or have the handler sort less"},
	{regexp.MustCompile(`reached maximum value of sequence "(.*)" \(2147483647\)`), "Give the column of sequence $1 the type bigint, and the sequence too"},
	{regexp.MustCompile(`(?i)authorization violation|authentication (?:expired|revoked)`), "Give the daemon a login that NATS accepts: see NATS_USER, NATS_CREDS and NATS_NKEY"},
	{regexp.MustCompile(`insufficient resources|resource limits exceeded|no space left`), "Give JetStream more room: see max_file_store of the NATS server, the limits of its account, and the disk"},
	{regexp.MustCompile(`^no handler for subject (\S+)`), "Give the worker a handler for $1 in jetbox.yaml, or leave $1 to the program that has one (worker.subjects), and start it again"},
	{regexp.MustCompile(`^no declared stream takes this subject`), "Add the subject to a stream in jetbox.yaml, such as streams: [{name: JOBS, subjects: [jobs.>, orders.>]}], or restore the subscription that imported it, and restart the relay"},
	{regexp.MustCompile(`permission denied for (.*) \(SQLSTATE 42501\)`), "Grant the worker's login the right to $1"},
	{regexp.MustCompile(`\b(function|relation|schema|type|column) (.*) does not exist`), "Create the $1 $2, or correct the handler"},
}

// remedy says what mends an error.
func remedy(err string) string {
	for _, r := range remedies {
		if m := r.err.FindStringSubmatchIndex(err); m != nil {
			return string(r.err.ExpandString(nil, r.mend, err, m))
		}
	}
	return "Correct the cause"
}
