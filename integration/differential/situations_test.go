package differential

import (
	"context"
	"fmt"
	"slices"
)

// situation is the state of an installation while the workloads of a round send their messages.
type situation struct {
	name    string
	crashes bool // processes crash in both installations, so external calls may be repeated
	// steps returns the steps of a round, which must start the workloads and lose the broker. After these steps, jetbox must be
	// running and processing messages.
	steps func(*round) []step
}

func (s situation) String() string { return s.name }

var situations = []situation{
	{name: "normal operation", steps: func(r *round) []step {
		var steps []step
		if r.loss.failsOver {
			// Start the standby early, so that its worker also has calls in flight when the broker is lost.
			steps = append(steps, inDisturbed("start a standby", startStandby))
		}
		return slices.Concat(steps, r.startWorkloads(), r.loseBroker(), r.maybeLoseBroker())
	}},
	{name: "paused consumer", steps: func(r *round) []step {
		return slices.Concat(forEachConsumer("pause"), r.maybeLoseBroker(), r.startWorkloads(), r.loseBroker(),
			[]step{compare(whileWaiting)}, forEachConsumer("resume"))
	}},
	{name: "consumer paused beyond the retention", steps: func(r *round) []step {
		return slices.Concat(forEachConsumer("pause"), r.startWorkloads(), passRetentions(), r.loseBroker(),
			forEachConsumer("resume"))
	}},
	{name: "no consumer until after the retention", steps: func(r *round) []step {
		return slices.Concat([]step{deploy("a worker for other subjects", otherSubjects())}, r.startWorkloads(), passRetentions(),
			r.maybeLoseBroker(), []step{compare(whileWaiting), deploy("a worker for the workloads' subjects", allWorkloads())})
	}},
	{name: "paused relay", steps: func(r *round) []step {
		return slices.Concat(command("pause", "relay"), r.startWorkloads(), r.loseBroker(), command("resume", "relay"), r.maybeLoseBroker())
	}},
	{name: "no process running for days", steps: func(r *round) []step {
		return slices.Concat([]step{inBoth("stop jetbox", stop)}, r.startWorkloads(),
			[]step{inBoth("date the ledger back", ageLedger), inBoth("start jetbox"+withEmptyDirectory, start)}, r.maybeLoseBroker())
	}},
	{name: "a message that kills its process", crashes: true, steps: func(r *round) []step {
		return slices.Concat(r.startWorkloads(), []step{inBoth("send the message, and restart after each crash"+withEmptyDirectory, survivePoison)})
	}},
}

// withEmptyDirectory is appended to the names of the steps that start jetbox in both installations.
const withEmptyDirectory = " (DISTURB: with an empty data directory)"

// command returns a step that runs a jetbox command.
func command(args ...string) []step {
	return []step{inBoth(fmt.Sprint("jetbox ", args), invoke(args...))}
}

// forEachConsumer returns the steps that pause or resume the consumers of both queues.
func forEachConsumer(verb string) []step {
	return slices.Concat(command(verb, "consumer"), command(verb, "consumer", "worker-bulk"))
}

// deploy returns a step that restarts jetbox with another configuration.
func deploy(what string, c config) step {
	return inBoth("deploy "+what+withEmptyDirectory, inOrder(configure(c), stop, start))
}

// workerYAML allows many attempts, because a crash can use up one attempt of every message in flight.
const workerYAML = `queues: {bulk: {calls: 3}}, calls: 100, max_attempts: 20, subjects: `

// allWorkloads returns the configuration with the handlers and rules of all workloads.
func allWorkloads() config {
	c := config{worker: workerYAML + "[jobs.run.>, jobs.bulk]", handlers: []handler{poisonHandler}}
	for _, w := range comparableWorkloads() {
		c.handlers, c.rules = append(c.handlers, w.handlers...), append(c.rules, w.rules...)
	}
	c.handlers = append(c.handlers, handler{subject: ">", via: viaSQL})
	return c
}

// otherSubjects returns a configuration whose worker consumes none of the workloads' subjects.
func otherSubjects() config {
	return config{worker: workerYAML + "[jobs.other]", rules: allWorkloads().rules, handlers: []handler{{subject: "jobs.>", via: viaSQL}}}
}

// poisonHandler kills the process that runs it. The delay gives a NATS server time to write its delivery count to disk.
var poisonHandler = handler{subject: "poison", settings: `exec: [sh, -c, 'sleep 0.5; kill -9 $PPID'], max_attempts: 2`}

// maxCrashes is the maximum number of crashes that the poison message may cause. It is well above the message's limit
// of two attempts, because crashes count as attempts only after the worker has begun to suspect this message of causing
// them.
const maxCrashes = 8

// survivePoison sends a message that kills the process that runs it, and keeps restarting jetbox until the message is a dead
// letter.
func survivePoison(ctx context.Context, in *installation) error {
	if err := send(messages{subject: "poison", count: 1, want: dead})(ctx, in); err != nil {
		return err
	}
	crashes := 0
	return poll(ctx, "the message to become a dead letter", func() (bool, error) {
		select {
		case <-in.running[0].Ended():
			in.running = nil
			if crashes++; crashes > maxCrashes {
				return false, fmt.Errorf("a message with max_attempts 2 has killed %d processes and is still not a dead letter", crashes)
			}
			return false, in.startProcess(ctx)
		default:
			return in.holds(ctx, `SELECT EXISTS (SELECT FROM jetbox.dead_letter WHERE message_id IN (`+idsSQL+`))`, in.prefix("poison"))
		}
	})
}
