package differential

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/operator"
)

// performance is one run of a script in an installation.
type performance struct {
	*installation
	clock           *clock
	restartDatabase func(context.Context) error
	handlers        []handler           // as first declared
	groups          map[string]messages // by label
	queues          map[string]string   // the queue of each subject in the file that is being deployed
	lastData        string              // the data directory of the process that ended last
	open            *transaction        // the application's transaction, until it has been added to the history
	services        services
	history
	byID map[string]*job
}

// perform carries out one instruction, and records it in the history.
func (p *performance) perform(ctx context.Context, i instruction) error {
	if err := p.checkProcesses(); err != nil {
		return err
	}
	switch i.verb() {
	case useNATS, shrinkQueues, declare:
		return nil
	case startService, stopService, killService, migrateService, removeListener, retire:
		return p.performForService(ctx, i)
	case stallMaintenance:
		return p.exec(ctx, stallSQL, i.number("seconds"))
	case waitAWhile:
		return p.clock.sleep(ctx, time.Duration(i.number("seconds"))*time.Second)
	case takeLook:
		return p.look(ctx)
	case sendJobs:
		return p.send(ctx, i)
	case answerJobs:
		return p.answer(ctx, i.has("failure"))
	case setEndpoint:
		p.endpoint.setTrouble(fullSubject(i.text("subject")), i.text("key"), outcome(i.text("is")))
		return nil
	case editFile:
		if p.queues[fullSubject(i.text("subject"))] = i.text("queue"); i.text("queue") == "none" {
			delete(p.queues, fullSubject(i.text("subject")))
		}
		return p.writeFile(ctx)
	}
	if err := p.sight(ctx); err != nil {
		return err
	}
	e := event{verb: i.verb(), began: time.Now(), filter: filter{key: i.text("key")}}
	if i.has("subject") {
		e.filter.subject = fullSubject(i.text("subject"))
	}
	if i.has("job") {
		e.filter.job = jobPrefix + i.text("job")
	}
	if i.has("payload") {
		e.filter.payload = jobPrefix + i.text("payload")
	}
	if e.verb == cancelInTransaction {
		return p.cancelInTransaction(ctx, i, e.filter)
	}
	e.from = p.clock.now()
	err := p.act(ctx, i, &e)
	e.returned = time.Now()
	e.to = p.clock.now() + tickInterval                // the clock is up to one tick behind
	if !i.has("secretly") && !i.has("skip-followed") { // each dead letter has had its on_dead step, so such a redrive must change nothing
		p.events = append(p.events, e)
	}
	return err
}

// jobPrefix begins the name of every job, because the model test has only one round.
const jobPrefix = "round0/"

// act performs an operator's command, a deployment step or an injected fault.
func (p *performance) act(ctx context.Context, i instruction, e *event) error {
	switch e.verb {
	case setRule:
		e.rule = rule{ordered: i.has("ordered"), fair: i.has("fair"), atOnce: i.number("at-once"), perSecond: i.number("per-second")}
		e.rule.perSecondPerKey = i.number("per-second-per-key")
		if e.rule == (rule{}) {
			return p.exec(ctx, `DELETE FROM jetbox.subject WHERE pattern = $1`, e.filter.subject)
		}
		return p.exec(ctx, ruleSQL, e.filter.subject, e.rule.ordered, e.rule.fair, e.rule.atOnce, e.rule.perSecond, e.rule.perSecondPerKey)
	case startProcess:
		return p.start(ctx, i)
	case stopProcess, kill:
		return p.endProcess(i.has("newest"), e.verb == kill)
	case restartPostgres:
		return p.restartDatabase(ctx)
	case purge:
		return p.purge(ctx)
	case passDays:
		return p.passDays(ctx)
	case pause:
		if e.filter.key == "" { // a command would take longer to exit than a check is valid
			e.failed = operator.PauseSubject(ctx, p.db, "model", e.filter.subject, "", operator.UntilResumed) != nil
			return nil
		}
	}
	if i.has("corrected") {
		if err := p.correct(ctx, e.filter); err != nil {
			return err
		}
	}
	args, err := p.commandLine(*e)
	if err != nil {
		return err
	}
	if e.verb == redrive && !i.has("skip-followed") {
		args = append(args, "--no-skip-followed")
	}
	// A command may fail because its job has ended, or because no broker is running. The rules allow for that.
	if err = p.run(ctx, args...); errors.As(err, new(*exec.ExitError)) && ctx.Err() == nil {
		e.failed, err = true, nil
	}
	if e.verb == resumeConsumer && err == nil {
		return p.resumeQueues(ctx)
	}
	return err
}

// correct redrives up to three of the selected dead letters with a corrected payload.
func (p *performance) correct(ctx context.Context, f filter) error {
	jobs := where(p.jobs, func(j *job) bool { return f.selects(j) && j.ending() == dead && !j.forgotten && !j.messages.uniqueKey })
	for _, j := range jobs[:min(len(jobs), 3)] {
		j.correctedAt = time.Now()
		if err := p.run(ctx, "dead", "redrive", j.id, "--new-payload", fmt.Sprintf(`{"name": %q, "corrected": true}`, j.name)); err != nil {
			return err
		}
	}
	return nil
}

// resumeQueues resumes the queues that were created during a pause of the default queue, and have inherited that pause.
func (p *performance) resumeQueues(ctx context.Context) error {
	for _, queue := range []string{"bulk", "urgent"} {
		if !slices.ContainsFunc(p.lives, func(l life) bool { return slices.Contains(slices.Collect(maps.Values(l.queues)), queue) }) {
			continue
		}
		err := p.run(ctx, "resume", "consumer", "worker-"+queue)
		if err != nil && !errors.As(err, new(*exec.ExitError)) { // the command fails if the queue no longer exists
			return err
		}
	}
	return nil
}

const ruleSQL = `
INSERT INTO jetbox.subject (pattern, ordered, fair, at_once, per_second, per_second_per_key) VALUES ($1, $2, $3, nullif($4::int, 0), nullif($5::int, 0), nullif($6::int, 0))
ON CONFLICT (pattern) DO UPDATE SET ordered = excluded.ordered, fair = excluded.fair, at_once = excluded.at_once, per_second = excluded.per_second,
	per_second_per_key = excluded.per_second_per_key`

// commandLine returns the arguments of the jetbox command for an operator's event.
func (p *performance) commandLine(e event) ([]string, error) {
	f := e.filter
	var key []string
	if f.key != "" {
		key = []string{"--key", f.key}
	}
	switch e.verb {
	case pauseConsumer, resumeConsumer, pauseRelay, resumeRelay:
		return strings.Split(string(e.verb), "-"), nil
	case pause, resume:
		return append([]string{string(e.verb), "subject", f.subject}, key...), nil
	}
	args, ok := map[verb][]string{cancel: {"cancel", "--yes"}, retry: {"retry", "--yes"}, redrive: {"dead", "redrive"}, discard: {"dead", "discard", "--yes"}}[e.verb]
	switch {
	case !ok:
		return nil, fmt.Errorf("unknown instruction %q", e.verb)
	case f.job != "":
		j, ok := find(p.jobs, f.selects)
		if !ok {
			j = &job{id: "00000000-0000-7000-8000-000000000000"} // it has not been sent yet
		}
		return append(args, j.id), nil
	case f.payload != "":
		args = append(args, "--payload", "name="+f.payload)
	case f.subject != "":
		args = append(args, "--subject", f.subject)
	}
	if f == (filter{}) || args[0] == "dead" {
		args = append(args, "--all")
	}
	return append(args, key...), nil
}

func (p *performance) send(ctx context.Context, i instruction) error {
	m := messages{
		label: i.text("name"), subject: i.text("subject"), count: i.number("count"), want: anyEnd, batch: i.has("batch"), uniqueKey: i.has("unique"),
		periodic: i.has("periodic"), delay: i.duration("delay"), debounce: i.duration("debounce"), longest: i.duration("longest"),
		moved: i.has("moved"), age: i.duration("age"), padding: i.number("padding"), keyNames: strings.FieldsFunc(i.text("keys"), func(r rune) bool { return r == ',' }),
	}
	m.priority = i.number("priority")
	if i.has("expires") && !m.uniqueKey {
		m.expiresAt = time.Now().Add(i.duration("expires"))
	}
	if i.has("event") { // if a deployment has removed the listener, the jobs are enqueued directly
		if err := p.db.QueryRow(ctx, `SELECT EXISTS (SELECT FROM jetbox.listener WHERE subject = $1)`, fullSubject(m.subject)).Scan(&m.event); err != nil {
			return err
		}
	}
	if m.periodic {
		m = messages{label: m.label, subject: m.subject, periodic: true}
	}
	p.groups[m.label] = m
	if i.has("secretly") { // the job loses its priority
		m.priority = 0
	}
	return send(m)(ctx, p.installation)
}

// answer answers each job that waits for an answer to its latest call, as the service that received the call would.
func (p *performance) answer(ctx context.Context, failure bool) error {
	if err := p.sight(ctx); err != nil {
		return err
	}
	sql := map[bool]string{false: answerSQL, true: finalFailureSQL}[failure]
	for _, c := range p.endpoint.recorded() {
		if j := p.byID[c.id]; j == nil || !j.handler.later || final(j.ending()) || c.outcome != succeeded && c.outcome != "" {
			continue
		}
		err := p.exec(ctx, sql+` AND NOT EXISTS (SELECT FROM app.answer WHERE id = $1 AND at > $2)`, c.id, c.began)
		if refusal, ok := errors.AsType[interface {
			error
			SQLState() string
		}](err); err != nil && (!ok || refusal.SQLState() != "JB002") { // JB002: the job has just ended
			return err
		}
	}
	return nil
}

// writeFile writes the configuration for the next processes. All handlers with next steps have the same ones.
func (p *performance) writeFile(ctx context.Context) error {
	c := config{sections: p.config.sections}
	var queues []string
	for _, h := range p.handlers {
		queue, ok := p.queues[fullSubject(h.subject)]
		if !ok {
			continue
		}
		if h.queue = strings.TrimPrefix(queue, "default"); h.queue != "" && !slices.Contains(queues, h.queue+": {}") {
			queues = append(queues, h.queue+": {}")
		}
		if !slices.Contains(stepSubjects, h.subject) && fullSubject(h.subject) != backlogSubject {
			h.settings = fmt.Sprintf("then: %s, on_declined: %s, on_dead: %s", thenSubject, onDeclinedSubject, onDeadSubject)
		}
		c.handlers = append(c.handlers, h)
	}
	c.worker = fmt.Sprintf("calls: %d, drain_timeout: %v, queues: {%s}", capacity, drainTimeout, strings.Join(queues, ", "))
	return configure(c)(ctx, p.installation)
}

// stepSubjects are the subjects of the jobs that jetbox sends itself.
var stepSubjects = []string{thenSubject, onDeclinedSubject, onDeadSubject, "jobs.run.last"}

var httpAddress = regexp.MustCompile(`"http_addr":"([^"]+)"`)

// address returns the process's HTTP address, or "" if it has not logged one yet.
func (u *up) address() (string, error) {
	log, err := os.ReadFile(u.Log)
	if match := httpAddress.FindSubmatch(log); match != nil {
		return string(match[1]), nil
	}
	return "", err
}

// start starts a process, and waits until it serves HTTP. By default it reuses the directory of the process that ended last.
func (p *performance) start(ctx context.Context, i instruction) error {
	l := launch{command: "up", withoutFile: i.has("without-file")}
	if p.external() {
		l.command = cmp.Or(i.text("only"), "up")
	}
	// The program is built from this source, and declares neither streams nor subscriptions.
	if i.has("go") && *binaryFlag == "" && p.config.sections == "" {
		l.command = goProgram
	}
	if !i.has("empty-directory") {
		l.data, p.lastData = p.lastData, ""
	}
	if err := p.launch(ctx, l); err != nil {
		return err
	}
	u := p.running[len(p.running)-1]
	err := p.poll(ctx, u.Name+" to start", func() (bool, error) {
		address, err := u.address()
		return address != "", err
	})
	life := life{span: span{p.clock.now(), forever}, name: u.Name}
	if !l.withoutFile {
		life.queues = map[string]string{}
		if l.command != "relay" {
			maps.Copy(life.queues, p.queues)
		}
	}
	p.lives = append(p.lives, life)
	return err
}

func (p *performance) external() bool {
	return slices.ContainsFunc(p.variables, func(v string) bool { return strings.HasPrefix(v, "NATS_URL=") })
}

// endProcess stops or kills the oldest or the newest process, if there is one.
func (p *performance) endProcess(newest, kill bool) error {
	if len(p.running) == 0 {
		return nil
	}
	i := 0
	if newest {
		i = len(p.running) - 1
	}
	p.lives[slices.IndexFunc(p.lives, func(l life) bool { return l.name == p.running[i].Name })].to = p.clock.now()
	p.lastData = p.running[i].data
	return p.end(i, kill)
}

// purge deletes the messages of the work queue on an external server.
func (p *performance) purge(ctx context.Context) error {
	if !p.external() {
		return nil
	}
	stream, err := p.jetStream.Stream(ctx, "JOBS")
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	return stream.Purge(ctx)
}

// passDays stops jetbox until the inbox's retention has expired for the jobs with old IDs, and then starts one process.
func (p *performance) passDays(ctx context.Context) error {
	for len(p.running) > 0 {
		if err := p.endProcess(true, false); err != nil {
			return err
		}
	}
	if err := p.sight(ctx); err != nil {
		return err
	}
	for _, j := range p.jobs {
		if j.messages.age > 0 && !j.forgotten {
			j.outlived = (!final(j.ending()) || j.ending() == dead) && j.subject != publishedSubject && j.subject != importedSubject
			j.forgotten = !j.outlived
		}
	}
	if err := inOrder(ageLedger, ageInbox)(ctx, p.installation); err != nil {
		return err
	}
	return p.start(ctx, instruct(startProcess))
}
