package integration_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// parent plays the program that has started jetbox up --stdio.
type parent struct {
	*lab
	cmd    *exec.Cmd
	in     io.WriteCloser
	out    *json.Decoder
	stderr strings.Builder
}

func startParent(l *lab, firstLine string) *parent {
	l.t.Helper()
	p := &parent{lab: l, cmd: exec.CommandContext(l.t.Context(), l.jetbox(), "up", "--stdio")}
	p.cmd.Env, p.cmd.Stderr = append(os.Environ(), "DATABASE_URL="+l.url, "NATS_URL=", "TMPDIR="+l.dir), &p.stderr
	out, err := p.cmd.StdoutPipe()
	if err == nil {
		p.in, err = p.cmd.StdinPipe()
	}
	if err == nil {
		err = p.cmd.Start()
	}
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { _ = p.cmd.Wait() }) // the test's context has killed it, unless the test has waited for it
	p.out = json.NewDecoder(bufio.NewReader(out))
	p.say("%s", firstLine)
	return p
}

func (p *parent) say(format string, args ...any) {
	p.t.Helper()
	if _, err := fmt.Fprintf(p.in, format+"\n", args...); err != nil {
		p.t.Fatal(err)
	}
}

// hear returns the next line other than ready, which must be of the given type.
func (p *parent) hear(kind string) map[string]any {
	p.t.Helper()
	for {
		var line map[string]any
		if err := p.out.Decode(&line); err != nil {
			p.t.Fatalf("waiting for %s: %v: %v\n%s", kind, err, p.cmd.Wait(), &p.stderr)
		}
		if line["type"] == kind {
			return line
		} else if line["type"] != "ready" {
			p.t.Fatalf("got %v, want %s", line, kind)
		}
	}
}

const hello = `{"protocol": 1, "config": {"worker": {"calls": 2, "handlers": [{"subject": "jobs.*", "timeout": "200ms"}]}}}`

func TestStdio_StartsTheTimeoutWhenTheJobStarts(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	p := startParent(newBareLab(t), hello)
	p.exec(`INSERT INTO jetbox.outbox (subject, payload_bytes) VALUES ('jobs.late', '\xff00')`)
	late := p.hear("job")
	if late["payload_base64"] != "/wA=" || late["handler"] != "jobs.*" || late["subject"] != "jobs.late" {
		t.Errorf("the job is %v", late)
	}
	p.exec(`SELECT jetbox.enqueue('jobs.prompt', '{}')`)
	prompt := p.hear("job")
	for _, job := range []map[string]any{prompt, late} { // the earlier job is not cancelled first, because it has not started
		p.say(`{"type": "started", "call": %v}`, job["call"])
		if cancel := p.hear("cancel"); cancel["call"] != job["call"] || cancel["reason"] != "timeout" {
			t.Errorf("got %v, want a timeout of call %v", cancel, job["call"])
		}
		p.say(`{"type": "done", "call": %v, "result": 7}`, job["call"])
	}
	p.eventually(2, `SELECT count(*) FROM jetbox.inbox WHERE result::text = '7'`)
	p.say(`{"type": "stop"}`)
	if err := p.cmd.Wait(); err != nil {
		t.Errorf("%v\n%s", err, &p.stderr)
	}
	if left, err := os.ReadDir(p.dir); err != nil || len(left) != 1 {
		t.Errorf("the temporary directory has %v, %v, want only jetbox.yaml", left, err)
	}
}

func TestStdio_ExitsIfTheParentBreaksTheProtocol(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newBareLab(t)
	for input, want := range map[string]string{
		`hello`:                         "the first line of standard input must be",
		`{"protocol": 2, "config": {}}`: "supports only protocol 1",
		`{"protocol": 1, "config": {}}`: "define at least one job",
		`{"protocol": 1, "config": {"worker": {"\ud83d\ude00": 1}}}`: "😀",
		hello:          "standard input was closed",
		hello + "\n[]": "line 2 of standard input is not a JSON object",
		hello + "\n" + `{"type":"done","call":9}`: "there is no call 9",
	} {
		p := startParent(l, input)
		if err := p.in.Close(); err != nil {
			t.Fatal(err)
		}
		if err := p.cmd.Wait(); err == nil || !strings.Contains(p.stderr.String(), want) {
			t.Errorf("%s: %v, want %q in\n%s", input, err, want, &p.stderr)
		}
	}
}

func TestStdio_ExitsWithAParentWhoseForkKeepsTheInputOpen(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newBareLab(t)
	input, feed, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer input.Close()
	defer feed.Close()
	if _, err := fmt.Fprintln(feed, hello); err != nil {
		t.Fatal(err)
	}
	// The shell exits when jetbox is ready. CombinedOutput returns when jetbox has exited too.
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `mkfifo out; "$0" up --stdio <&3 >out & read -r ready <out`, l.jetbox())
	cmd.Dir, cmd.ExtraFiles, cmd.Env = l.dir, []*os.File{input}, append(os.Environ(), "DATABASE_URL="+l.url, "NATS_URL=")
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "the parent process has exited") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestStdio_AdvertisesTheAddressFromWhichItReachesPostgres(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	addresses, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	own := ""
	for _, a := range addresses {
		if n, ok := a.(*net.IPNet); ok && n.IP.To4() != nil && n.IP.IsGlobalUnicast() {
			own = n.IP.String()
		}
	}
	if own == "" {
		t.Skip("this machine has only a loopback address")
	}
	l := newBareLab(t)
	direct, err := url.Parse(l.url)
	if err != nil {
		t.Fatal(err)
	}
	l.url = strings.Replace(l.url, direct.Host, forward(t, own, direct.Host), 1)
	first := startParent(l, hello)
	l.eventually(1, `SELECT count(*) FROM jetbox.broker WHERE url LIKE 'tls://' || $1 || ':%'`, own)

	// The leader has no free slot, so a further job runs only if the other replica reaches the leader's server.
	second := startParent(l, hello)
	l.exec(`SELECT jetbox.enqueue('jobs.any', '{}') FROM generate_series(1, 100)`)
	first.hear("job")
	second.hear("job")
}

// forward listens on host, passes connections to target, and returns its address.
func forward(t *testing.T, host, target string) string {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	pass := func(to, from net.Conn) {
		_, _ = io.Copy(to, from) // it ends when either side closes
		_ = to.Close()
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			server, err := new(net.Dialer).DialContext(t.Context(), "tcp", target)
			if err != nil {
				_ = client.Close() // jetbox reports it
				continue
			}
			go pass(client, server)
			go pass(server, client)
		}
	}()
	return listener.Addr().String()
}
