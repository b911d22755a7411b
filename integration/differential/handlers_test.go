package differential

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// handler describes an entry of worker.handlers in jetbox.yaml.
type handler struct {
	subject  string // see fullSubject
	via      kind
	does     behavior      // the default is succeeds
	takes    time.Duration // the duration of a request or a command; the default depends on the kind
	later    bool          // a job waits for an answer
	queue    string
	settings string // further keys, in YAML

	listens       bool // to the events that have eventPrefix before its subject
	inTransaction bool // the handler has "answers: in_transaction"
	maxAttempts   int  // zero leaves the limit to the worker
}

// kind is a kind of handler.
type kind string

const (
	viaSQL     kind = "sql"
	viaHTTP    kind = "http"
	viaCommand kind = "command"
)

// behavior is what a handler does with a job.
type behavior string

const (
	succeeds      behavior = "succeeds"
	flaky         behavior = "fails-twice"
	fails         behavior = "fails"
	failsFirstJob behavior = "fails-first-job"
	declines      behavior = "declines"
	enqueuesPages behavior = "enqueues-pages" // SQL only
	holdsItsRow   behavior = "holds-its-row"  // SQL only; keeps its row in app.sent locked for a while
	savesCursor   behavior = "saves-cursor"   // commands only; also fails twice
	answers       behavior = "answers"        // not SQL; reports a failure, and commits an answer before or just after that
	claims        behavior = "claims"         // not SQL; calls jetbox.claim
	undecodable   behavior = "undecodable"    // not for scripts; see reportUndecodable
	hears         behavior = "hears"          // not for scripts; see servicesSQL
	batches       behavior = "batches"        // SQL only; a Go program uses OnBatch, whose jobs may share a transaction despite a rule
)

// subjectInBatches is the subject whose SQL handler in jetbox.yaml takes batches.
const subjectInBatches = "b"

var sqlFunctions = map[behavior]string{
	succeeds: "app.handle", batches: "app.handle", flaky: "app.flaky", fails: "app.fail", failsFirstJob: "app.fail_first", declines: "app.decline", enqueuesPages: "app.page",
	holdsItsRow: "app.hold", hears: "app.hear",
}

// Commands and requests run long enough that some are in flight when the broker is lost. By default they run for less than
// a second, so that the worker does not list them in jetbox.running, as it does with longer calls.
var defaultDurations = map[kind]time.Duration{viaCommand: 400 * time.Millisecond, viaHTTP: 800 * time.Millisecond}

// path returns the endpoint's path for the handler's calls from the given process.
func (h handler) path(process string) string {
	return fmt.Sprintf("/%s/%s/%s/%v", process, h.via, cmp.Or(h.does, succeeds), cmp.Or(h.takes, defaultDurations[h.via]))
}

// yaml returns the handler's entry in the file of the given process.
func (h handler) yaml(in *installation, process string) string {
	path := h.path(process)
	keys := []string{fmt.Sprintf("subject: %q", fullSubject(h.subject))}
	switch h.via {
	case viaSQL:
		keys = append(keys, "sql: "+sqlFunctions[cmp.Or(h.does, succeeds)], fmt.Sprint("own_transaction: ", h.subject != subjectInBatches))
	case viaHTTP:
		keys = append(keys, fmt.Sprintf("http: %q, final_statuses: [400]", "http://"+in.endpointAddress+path))
	case viaCommand:
		keys = append(keys, fmt.Sprintf("exec: [bash, %q, %q, %q, %q], declined_codes: [3], final_codes: [65]",
			in.path("command"), strings.Replace(in.endpointAddress, ":", "/", 1), path, process))
	}
	if h.listens {
		keys = append(keys, "listen: ["+eventPrefix+fullSubject(h.subject)+"]")
	}
	if h.later {
		keys = append(keys, "answers: later")
	} else if h.inTransaction {
		keys = append(keys, "answers: in_transaction")
	}
	if h.maxAttempts > 0 {
		keys = append(keys, fmt.Sprint("max_attempts: ", h.maxAttempts))
	}
	if h.queue != "" {
		keys = append(keys, "queue: "+h.queue)
	}
	if h.settings != "" {
		keys = append(keys, h.settings)
	}
	return "{" + strings.Join(keys, ", ") + "}"
}

// commandScript passes a command's call on to the endpoint, which thereby sees when the command starts and when it is killed.
const commandScript = `
address=$1 path=$2 process=$3 payload=$(cat)
post() {
	exec 4<>"/dev/tcp/$address" || exit 75
	printf '%s\r\n' "POST $1 HTTP/1.0" "Content-Length: ${#2}" "Jetbox-Message-Id: $JETBOX_MESSAGE_ID" "Jetbox-Subject: $JETBOX_SUBJECT" \
		"Jetbox-Key: $JETBOX_KEY" "Jetbox-Attempt: $JETBOX_ATTEMPT" "Jetbox-Cursor: $JETBOX_CURSOR" "" >&4
	printf %s "$2" >&4
	read -r _ status _ <&4
}
trap 'post "/terminated?$process" ""; exit 143' TERM
[[ $path != *saves-cursor* ]] || echo "cursor=after-$JETBOX_ATTEMPT" >&3
post "$path" "$payload"
while read -r line <&4 && [ "$line" != $'\r' ]; do :; done
read -r body <&4
case $status in
200) echo "$body" ;;
402) echo "$body"; exit 3 ;;
400) echo "$body" >&2; exit 65 ;;
*) echo "$body" >&2; exit 1 ;;
esac
`

// applicationSQL creates the application's tables and SQL handlers. Message IDs differ between the installations, so every
// payload has a name, which app.sent maps to the ID. app.effect has no unique constraint, which would hide duplicates.
const applicationSQL = `
CREATE SCHEMA app;
CREATE TABLE app.sent (id uuid PRIMARY KEY, name text NOT NULL UNIQUE, want text NOT NULL,
	subject text NOT NULL, key text, at timestamptz NOT NULL DEFAULT clock_timestamp());
CREATE TABLE app.effect (seq bigserial, subject text NOT NULL, key text, name text NOT NULL, detail text NOT NULL,
	id uuid NOT NULL, attempt int NOT NULL, has_tenant boolean NOT NULL, at timestamptz NOT NULL DEFAULT clock_timestamp());
CREATE TABLE app.go_call (subject text NOT NULL, key text NOT NULL, id uuid NOT NULL, xid xid8 NOT NULL);
CREATE TABLE app.observation (id uuid NOT NULL, uncommitted int NOT NULL, uncommitted_with_key int NOT NULL);
CREATE TABLE app.answer (id uuid NOT NULL, failure boolean NOT NULL, at timestamptz NOT NULL DEFAULT clock_timestamp());

CREATE FUNCTION app.handle(m jetbox.message) RETURNS json LANGUAGE sql AS $$
	INSERT INTO app.effect (subject, key, name, detail, id, attempt, has_tenant)
	VALUES (m.subject, m.key, coalesce(m.payload->>'name', m.payload#>>'{payload,name}', -- on_dead wraps the payload, or omits it if it is large
			(SELECT name FROM app.sent WHERE id = (m.payload->>'id')::uuid), 'unknown'),
		concat(md5(m.payload->>'padding'), (m.payload->'batch')::jsonb - 'id'), m.message_id, m.attempt, coalesce(m.headers::jsonb ? 'Tenant', false))
	RETURNING json_build_object('name', name)
$$;

CREATE FUNCTION app.flaky(m jetbox.message) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
	result CONSTANT json := app.handle(m); -- if the attempt fails, the effect of this call must be rolled back
BEGIN
	IF m.attempt <= 2 THEN
		RAISE EXCEPTION 'the first two attempts fail';
	END IF;
	RETURN result;
END $$;

CREATE FUNCTION app.fail(m jetbox.message) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
	RAISE EXCEPTION 'every attempt fails';
END $$;

CREATE FUNCTION app.fail_first(m jetbox.message) RETURNS json LANGUAGE sql AS $$
	SELECT CASE WHEN m.payload->>'name' LIKE '%/001' THEN app.fail(m) ELSE app.handle(m) END
$$;

CREATE FUNCTION app.decline(m jetbox.message) RETURNS json LANGUAGE sql AS $$ SELECT jetbox.declined(app.handle(m)) $$;

CREATE FUNCTION app.hold(m jetbox.message) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
	result CONSTANT json := app.handle(m);
BEGIN
	PERFORM FROM app.sent WHERE id = m.message_id FOR NO KEY UPDATE;
	PERFORM pg_sleep(CASE WHEN m.payload->>'name' ~ '/00[12]$' THEN 0.6 ELSE 0 END); -- a slow backlog would look like a stall
	RETURN result;
END $$;

-- Each page enqueues the next one, whose name has one more plus sign.
CREATE FUNCTION app.page(m jetbox.message) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
	result CONSTANT json := app.handle(m);
	next CONSTANT text := (m.payload->>'name') || '+';
BEGIN
	PERFORM pg_sleep(0.3);
	IF next NOT LIKE '%' || repeat('+', 15) THEN
		INSERT INTO app.sent VALUES (jetbox.enqueue(m.subject, json_build_object('name', next), key => m.key, headers => '{"Tenant": "acme"}'),
			next, 'done', m.subject, m.key);
	END IF;
	RETURN result;
END $$`

// These statements finish the job with the ID $1 from outside the worker, and record that in the same transaction.
const (
	recordAnswerSQL = `INSERT INTO app.answer SELECT id, %t FROM app.sent WHERE id = $1 AND %s`
	resultSQL       = `json_build_object('name', name)`
)

var (
	answerSQL       = fmt.Sprintf(recordAnswerSQL, false, `jetbox.answer(id, `+resultSQL+`) IS NOT NULL`)
	finalFailureSQL = fmt.Sprintf(recordAnswerSQL, true, `jetbox.answer_failed(id, '`+explanation+`', final => true) IS NOT NULL`)
	claimSQL        = fmt.Sprintf(recordAnswerSQL, false, `jetbox.claim('worker', id::text, subject, `+resultSQL+`)`)
)
