package holdups

import "regexp"

// call matches the beginning of an HTTP handler's error, and captures the endpoint's host.
const call = `^http (\S+): `

// remedies has the advice for errors that can be recognized by their text.
var remedies = []struct {
	err  *regexp.Regexp
	mend string
}{
	{regexp.MustCompile(call + `answered 40[13] `), "Renew the credentials that the worker sends to $1"},
	{regexp.MustCompile(call + `answered 30\d .* which is on (\S+)`), "Change the URL in jetbox.yaml to the new address on $2, and restart the worker"},
	{regexp.MustCompile(call + `answered 404 `), "Check that the path in jetbox.yaml still exists on $1"},
	{regexp.MustCompile(call + `answered 429 `), "Check the state of $1 and your quota. If it accepts some calls but not this rate, set per_second for the subject in jetbox.yaml"},
	{regexp.MustCompile(call + `.*certificate has expired`), "Renew the certificate of $1"},
	{regexp.MustCompile(`ValidateConnect failed: (timeout|the server accepted)`), "Postgres accepted the connection but did not answer. If you connect through a pooler, increase its pool size"},
	{regexp.MustCompile(call + `(?:answered 50[234] |.*(?:connection refused|connection reset|no such host|unreachable|no route to host|EOF))`), "Restore the service on $1"},
	{regexp.MustCompile(`was waiting for a lock|due to lock timeout`), "Wait for the transaction that holds the lock, such as a migration, or end it"},
	{regexp.MustCompile(`^handler timeout`), "Lower the handler's calls setting if its calls overload a service, or raise its timeout"},
	{regexp.MustCompile(`standby (\S+) is not connected`), "Start standby $1, or start the relay without --publish-after-standby"},
	{regexp.MustCompile(`^exec (\S+): fork/exec \S+: permission denied`), "Make $1 executable for the worker's user, for example with chmod a+rx"},
	{regexp.MustCompile(`^exec .*[Nn]o space left on device`), "Free up disk space on the worker's machine"},
	{regexp.MustCompile(`canceling statement due to statement timeout`), "Raise statement_timeout for the worker's role, or speed up the handler's query"},
	{regexp.MustCompile(`exceeds temp_file_limit`), "Raise temp_file_limit or work_mem for the worker's role, or sort less data in the handler"},
	{regexp.MustCompile(`reached maximum value of sequence "(.*)" \(2147483647\)`), "Change sequence $1 and its column to bigint"},
	{regexp.MustCompile(`(?i)authorization violation|authentication (?:expired|revoked)`), "Set valid NATS credentials with NATS_USER, NATS_CREDS or NATS_NKEY"},
	{regexp.MustCompile(`insufficient resources|resource limits exceeded|no space left`), "Give JetStream more storage: check " +
		"max_file_store, the account's limits and the disk"},
	{regexp.MustCompile(`^no handler for subject ([^\s;]+)`), "Add a handler for $1 to jetbox.yaml and restart the worker"},
	{regexp.MustCompile(`^no declared stream takes this subject`), "Add the subject to a stream in jetbox.yaml, or restore the " +
		"subscription that imported it, and restart the relay"},
	{regexp.MustCompile(`permission denied for (.*) \(SQLSTATE 42501\)`), "Grant the worker's role privileges on $1"},
	{regexp.MustCompile(`\b(function|relation|schema|type|column) (.*) does not exist`), "Create the $1 $2, or fix the handler"},
}

// remedy returns the advice for an error.
func remedy(err string) string {
	for _, r := range remedies {
		if m := r.err.FindStringSubmatchIndex(err); m != nil {
			return string(r.err.ExpandString(nil, r.mend, err, m))
		}
	}
	return "Fix the cause"
}
