package differential

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// script is a scenario of the model test. Every instruction is valid in every state, so any of them can be left out.
type script []instruction

// instruction is a verb, followed by arguments of the form name=value.
type instruction string

type verb string

const (
	useNATS      verb = "use-external-nats"
	shrinkQueues verb = "use-tiny-queues" // the embedded NATS holds only four jobs of a queue, wherever this appears
	declare      verb = "handler"         // part of the first configuration, wherever it appears
	sendJobs     verb = "send"
	waitAWhile   verb = "wait"
	takeLook     verb = "look"
	setEndpoint  verb = "endpoint"
	answerJobs   verb = "answer"

	cancelInTransaction verb = "cancel-in-transaction" // the script continues while the transaction is open

	cancel         verb = "cancel"
	retry          verb = "retry"
	redrive        verb = "redrive"
	discard        verb = "discard"
	pause          verb = "pause"
	resume         verb = "resume"
	pauseConsumer  verb = "pause-consumer"
	resumeConsumer verb = "resume-consumer"
	pauseRelay     verb = "pause-relay"
	resumeRelay    verb = "resume-relay"
	setRule        verb = "rule"

	editFile     verb = "configure" // applies to the processes that start later
	startProcess verb = "start"
	stopProcess  verb = "stop"

	kill             verb = "kill"
	restartPostgres  verb = "restart-postgres"
	purge            verb = "purge-stream"
	passDays         verb = "days-pass"
	stallMaintenance verb = "stall-maintenance" // the script continues while the task is stuck
	freeze           verb = "freeze"            // not an instruction: the clock reports it
)

// instruct builds an instruction from a verb and pairs of names and values. It leaves out zero values.
func instruct(v verb, pairs ...any) instruction {
	text := string(v)
	for pair := range slices.Chunk(pairs, 2) {
		if value := fmt.Sprint(pair[1]); !slices.Contains([]string{"", "0", "0s", "false"}, value) {
			text += fmt.Sprintf(" %s=%s", pair[0], value)
		}
	}
	return instruction(text)
}

func (i instruction) verb() verb {
	word, _, _ := strings.Cut(string(i), " ")
	return verb(word)
}

func (i instruction) text(name string) string {
	_, rest, _ := strings.Cut(string(i), " "+name+"=")
	value, _, _ := strings.Cut(rest, " ")
	return value
}

func (i instruction) has(name string) bool { return i.text(name) != "" }

// number and duration return zero for a missing argument.
func (i instruction) number(name string) int {
	n, _ := strconv.Atoi(i.text(name))
	return n
}

func (i instruction) duration(name string) time.Duration {
	d, _ := time.ParseDuration(i.text(name))
	return d
}

func (s script) String() string { return s.join("; ") }

func (s script) join(separator string) string {
	var texts []string
	for _, i := range s {
		texts = append(texts, string(i))
	}
	return strings.Join(texts, separator)
}

func parseScript(text string) (s script) {
	for part := range strings.SplitSeq(text, ";") {
		s = append(s, instruction(strings.TrimSpace(part)))
	}
	return s
}

// arguments returns the names of the arguments.
func (i instruction) arguments() (names []string) {
	for _, pair := range strings.Split(string(i), " ")[1:] {
		name, _, _ := strings.Cut(pair, "=")
		names = append(names, name)
	}
	return names
}

// checkSpelling returns an error if s has a verb or an argument that the generator never uses, because a misspelled argument would
// be ignored.
func (s script) checkSpelling() error {
	known := map[verb][]string{}
	for seed := range uint64(1000) {
		for _, i := range generate(seed) {
			known[i.verb()] = slices.Compact(slices.Sorted(slices.Values(append(i.arguments(), known[i.verb()]...))))
		}
	}
	for _, i := range s {
		names, ok := known[i.verb()]
		if !ok {
			return fmt.Errorf("the instruction %q has an unknown verb: use one of %s", i, slices.Sorted(maps.Keys(known)))
		}
		for _, name := range i.arguments() {
			if !slices.Contains(names, name) {
				return fmt.Errorf("the instruction %q has the unknown argument %q: use any of %s", i, name, names)
			}
		}
	}
	return nil
}

func (s script) with(v verb) script {
	return where(s, func(i instruction) bool { return i.verb() == v })
}
