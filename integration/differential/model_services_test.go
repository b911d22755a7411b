package differential

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// This file deploys services that listen to events, beside the program that the rest of a script deploys.

var listenersFlag = flag.Bool("listeners", false, "deploy services with listeners in every seed of the model test, instead of every fifth")

const (
	startService   verb = "start-service"
	stopService    verb = "stop-service"
	killService    verb = "kill-service"
	migrateService verb = "migrate-service"
	removeListener verb = "remove-listener"
	retire         verb = "retire"
)

// unnamedService has no worker.consumer, so it belongs to the same program as the script's other processes.
const unnamedService = "unnamed"

// renamesAndRemovals has the steps that jetbox must refuse, each followed by the correct procedure.
const renamesAndRemovals = "migrate-service service=billing listens=a; start-service service=billing listens=a; " +
	"migrate-service service=billing listens=a-2; start-service service=billing listens=a-2 handles=a; stop-service service=billing; " +
	"start-service service=billing listens=a-2,b handles=a; remove-listener service=billing handler=b; retire service=billing; " +
	"stop-service service=billing; remove-listener service=billing handler=b; retire service=billing"

// addServices appends the deployments of two services to some scripts. It has its own random numbers, so the rest of a script is the same
// with and without them.
func addServices(seed uint64, s script) script {
	if seed%5 != 0 && !*listenersFlag {
		return s
	}
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 1))}
	threads := []script{g.serviceLife("billing", 3), g.serviceLife(unnamedService, 1)}
	for len(threads) > 0 {
		n := g.IntN(len(threads))
		if s, threads[n] = append(s, threads[n][0]), threads[n][1:]; len(threads[n]) == 0 {
			threads = slices.Delete(threads, n, n+1)
		}
	}
	return s
}

// serviceVersion is the jetbox.yaml of a service: its handlers with and without listen.
type serviceVersion struct {
	service          string
	listens, handles []string
}

func (v serviceVersion) instruct(do verb) instruction {
	return instruct(do, "service", v.service, "listens", strings.Join(v.listens, ","), "handles", strings.Join(v.handles, ","))
}

func (v serviceVersion) without(name string) serviceVersion {
	isOther := func(other string) bool { return other != name }
	return serviceVersion{v.service, where(v.listens, isOther), where(v.handles, isOther)}
}

func (v serviceVersion) listening(name string) serviceVersion {
	v = v.without(name)
	v.listens = append(v.listens, name)
	return v
}

func (v serviceVersion) handling(name string) serviceVersion {
	v = v.without(name)
	v.handles = append(v.handles, name)
	return v
}

// serviceLife draws the first deployment of a service, and some changes. Each change begins and ends with one running process.
func (g *generator) serviceLife(service string, changes int) (s script) {
	start := func(v serviceVersion) instruction { return v.instruct(startService) }
	mayMigrate := func(v serviceVersion) {
		if g.chance(40) {
			s = append(s, v.instruct(migrateService))
		}
	}
	end := func(newest bool) instruction {
		return instruct(oneOf(g, stopService, stopService, stopService, stopService, killService), "service", service, "newest", newest)
	}
	stop, gap := instruct(stopService, "service", service), instruct(waitAWhile, "seconds", 2)
	old := serviceVersion{service, []string{"mail"}, []string{"search"}}
	wasRenamed := map[string]bool{} // these handlers never listen again, which would give their module two listeners
	mayMigrate(old)
	s = append(s, start(old))
	for n := range changes {
		name := oneOf(g, slices.Concat(old.listens, where(old.handles, func(h string) bool { return !wasRenamed[h] }), []string{fmt.Sprint("audit", n)})...)
		remove, listens, next := instruct(removeListener, "service", service, "handler", name), slices.Contains(old.listens, name), old.listening(name)
		if listens {
			next = old.handling(name)
		}
		switch change := g.IntN(10); {
		case change < 3 && len(old.listens) > 0: // a rolling rename, which is refused, and then one of the two correct procedures
			name = oneOf(g, old.listens...)
			next = old.without(name).listening(fmt.Sprint(moduleOf(name), "-", n+2))
			wasRenamed[name] = true
			mayMigrate(next)
			s = append(s, start(oneOf(g, next, next.handling(name))), stop, gap)
			if g.chance(25) {
				s = append(s, instruct(removeListener, "service", service, "handler", name))
			} else {
				next = next.handling(name)
			}
			s = append(s, start(next))
		case change < 5 && len(old.listens) > 0: // a removal, which is refused until the process has ended
			name = oneOf(g, old.listens...)
			remove = instruct(removeListener, "service", service, "handler", name)
			if service != unnamedService && g.chance(50) {
				remove = instruct(retire, "service", service)
			}
			next = oneOf(g, old, old.without(name))
			s = append(s, remove, end(false), remove, start(next))
		default: // a listener is added to a new or an existing handler, or is dropped
			mayMigrate(next)
			deployments := []script{
				{end(false), gap, start(next)},                           // one process is replaced
				{start(next), end(false)},                                // rolling
				{start(next), end(true), gap, start(next), stop},         // a canary restarts beside the old version
				{start(next), end(true), gap, remove},                    // aborted
				{start(next), stop, start(old), end(false), gap, remove}, // rolled back
			}
			chosen := oneOf(g, deployments...)
			if s = append(s, chosen...); slices.Contains(chosen, remove) {
				next = old
			}
		}
		old = next
	}
	return s
}

// services holds the processes of the services, and the application that publishes their events.
type services struct {
	byName map[string]*installation // each shares everything but its directory, file and processes with the script's installation

	mu             sync.Mutex // serializes the publications
	jobCount       int        // how many jobs the events have created
	stopPublishing func()
}

const servicesSQL = `
CREATE TABLE app.heard (event int NOT NULL, subject text NOT NULL);
CREATE FUNCTION app.hear(m jetbox.message) RETURNS void LANGUAGE sql AS $$ INSERT INTO app.heard VALUES ((m.payload->>'event')::int, m.subject) $$`

// service returns the installation of a service. The first call starts to publish events.
func (p *performance) service(ctx context.Context, name string) (*installation, error) {
	if p.services.byName == nil {
		if err := p.exec(ctx, servicesSQL); err != nil {
			return nil, err
		}
		ticking, cancel := context.WithCancel(context.WithoutCancel(ctx))
		var publisher sync.WaitGroup
		publisher.Go(func() {
			for wait.Sleep(ticking, 100*time.Millisecond) {
				p.publish(context.WithoutCancel(ctx))
			}
		})
		p.services.byName, p.services.stopPublishing = map[string]*installation{}, func() { cancel(); publisher.Wait() }
	}
	if in, ok := p.services.byName[name]; ok {
		return in, nil
	}
	in := *p.installation
	in.dir, in.running, in.processes = p.dir+"-"+name, nil, 0
	p.services.byName[name] = &in
	return &in, os.Mkdir(in.dir, 0o700)
}

// publish publishes one event, and records it in the history.
func (p *performance) publish(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, *stepLimit)
	defer cancel()
	p.services.mu.Lock()
	defer p.services.mu.Unlock()
	e, jobs := publication{began: time.Now()}, 0
	err := p.db.QueryRow(ctx, `SELECT count(*) FROM jetbox.publish('shop.ordered', json_build_object('event', $1::int))`, len(p.publications)).Scan(&jobs)
	e.returned, e.err = time.Now(), err
	p.publications, p.services.jobCount = append(p.publications, e), p.services.jobCount+jobs
}

// performForService carries out an instruction for a service, records it in the history, and publishes an event before the next one.
func (p *performance) performForService(ctx context.Context, i instruction) error {
	in, err := p.service(ctx, i.text("service"))
	if err != nil {
		return err
	}
	if err := in.checkProcesses(); err != nil {
		return err
	}
	s, from := serviceStep{instruction: i, began: time.Now()}, p.clock.now()
	switch i.verb() {
	case startService:
		s.process, s.refused, err = p.startService(ctx, in, i)
	case migrateService:
		s.refused, err = migrateWithFile(ctx, in, i)
	case stopService, killService:
		if len(in.running) == 0 {
			return nil
		}
		n := map[bool]int{true: len(in.running) - 1}[i.has("newest")]
		s.process = in.running[n].Log
		err = in.end(n, i.verb() == killService)
	case removeListener:
		err = p.exec(ctx, `SELECT jetbox.remove_listener($1)`, serviceSubject(i.text("service"), i.text("handler")))
	case retire:
		if i.text("service") == unnamedService {
			return nil // its program also has the script's other processes
		}
		err = p.exec(ctx, `DELETE FROM jetbox.program WHERE name = $1`, i.text("service"))
	}
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && refusal.Code == "JB032" {
		s.refused, err = true, nil
	}
	s.returned = time.Now()
	p.serviceSteps = append(p.serviceSteps, s)
	// A service may be the leader, so the other rules have to know when its processes come and go.
	if v, ok := map[verb]verb{startService: startProcess, stopService: stopProcess, killService: kill}[i.verb()]; ok {
		p.events = append(p.events, event{verb: v, span: span{from, p.clock.now() + tickInterval}, began: s.began, returned: s.returned})
	}
	p.publish(ctx)
	return err
}

// configureService sets the configuration of a service to the handlers of an instruction.
func configureService(ctx context.Context, in *installation, i instruction) error {
	c, pattern := config{sections: in.config.sections, worker: fmt.Sprint("drain_timeout: ", drainTimeout)}, "shop.ordered"
	if name := i.text("service"); name != unnamedService {
		c.worker, pattern = c.worker+", consumer: "+name, "shop.>"
	}
	for _, subject := range i.subjects("listens") {
		c.handlers = append(c.handlers, handler{subject: subject, via: viaSQL, does: hears, settings: "listen: [" + pattern + "]"})
	}
	for _, subject := range i.subjects("handles") {
		c.handlers = append(c.handlers, handler{subject: subject, via: viaSQL, does: hears})
	}
	return configure(c)(ctx, in)
}

// startService starts a process, and waits until it is ready or has refused to start. It returns the path of the process's log as its name.
func (p *performance) startService(ctx context.Context, in *installation, i instruction) (name string, refused bool, err error) {
	if err := errors.Join(configureService(ctx, in, i), in.launch(ctx, launch{command: "up"})); err != nil {
		return "", false, err
	}
	u, limit := in.running[len(in.running)-1], p.clock.now()+3*stallLimit // no process becomes ready while a paused relay provides no broker
	err = poll(ctx, u.Name+" to become ready", func() (bool, error) {
		select {
		case <-u.Ended():
			exit, ok := errors.AsType[*exec.ExitError](u.Err())
			if refused = ok && exit.ExitCode() == 2 && strings.Contains(u.Tail(), "cannot begin to listen"); refused {
				in.running = in.running[:len(in.running)-1]
			}
			return true, in.checkProcesses()
		default:
		}
		address, err := u.address()
		if address == "" {
			return false, err
		}
		response, err := httpGet(ctx, address, "/readyz")
		if err != nil {
			return false, nil // the process is exiting
		}
		return response.StatusCode == http.StatusOK || p.clock.now() > limit, response.Body.Close()
	})
	return u.Log, refused, err
}

// migrateWithFile runs jetbox migrate up with a service's file, and reports whether it has skipped a listener.
func migrateWithFile(ctx context.Context, in *installation, i instruction) (skipped bool, err error) {
	if err := configureService(ctx, in, i); err != nil {
		return false, err
	}
	cmd := exec.CommandContext(ctx, in.binary, "migrate", "up")
	cmd.Env = append(in.environment(), "JETBOX_CONFIG="+in.path("jetbox.yaml"))
	out, err := cmd.CombinedOutput()
	if err != nil {
		return false, fmt.Errorf("jetbox migrate up: %w: %s", err, out)
	}
	return bytes.Contains(out, []byte("a listener was skipped")), nil
}

// stopServices stops publishing events, and stops the processes of all services. It may be called more than once.
func (p *performance) stopServices(ctx context.Context) (err error) {
	if p.services.byName == nil {
		return nil
	}
	p.services.stopPublishing()
	e := event{verb: stopProcess, span: span{from: p.clock.now()}, began: time.Now()}
	for _, in := range p.services.byName {
		err = errors.Join(err, in.checkProcesses(), stop(ctx, in))
	}
	e.to, e.returned = p.clock.now()+tickInterval, time.Now()
	p.events = append(p.events, e)
	return err
}

// drainServices runs the jobs that the events have left, in processes that have every handler and no listener. It then adds the effects to the history.
func (p *performance) drainServices(ctx context.Context) error {
	if p.services.byName == nil {
		return nil
	}
	for name, in := range p.services.byName {
		v := serviceVersion{service: name}
		for _, s := range where(p.serviceSteps, func(s serviceStep) bool { return s.text("service") == name }) {
			for _, subject := range s.subjects("listens", "handles") {
				v = v.handling(strings.TrimPrefix(subject, serviceSubject(name, "")))
			}
		}
		if _, _, err := p.startService(ctx, in, v.instruct(startService)); err != nil {
			return err
		}
	}
	limit := p.clock.now() + 45*time.Second
	err := p.poll(ctx, "the jobs of the events", func() (bool, error) {
		ended, err := p.holds(ctx, `SELECT count(*) >= $1 FROM app.heard`, p.services.jobCount)
		return ended || p.clock.now() > limit, err
	})
	if err := errors.Join(err, p.stopServices(ctx)); err != nil {
		return err
	}
	var n int
	var subject string
	rows, _ := p.db.Query(ctx, `SELECT event, subject FROM app.heard`) // ForEachRow returns the query's error
	_, err = pgx.ForEachRow(rows, []any{&n, &subject}, func() error {
		p.publications[n].heardBy = append(p.publications[n].heardBy, subject)
		return nil
	})
	return err
}
