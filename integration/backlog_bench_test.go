package integration_test

import (
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

var (
	backlogRounds = flag.Int("backlog-rounds", 0, "measure large backlogs in this many rounds")
	backlogBefore = flag.String("backlog-before", "", "the absolute path of another jetbox binary to measure alternately, such as an earlier release")
)

const (
	benchYAML = `worker: {queues: {bulk: {}}, handlers: [{subject: jobs.mail, sql: public.mail},
		{subject: jobs.fast, sql: public.mail, queue: bulk}, {subject: jobs.slow, exec: [sleep, "1"], queue: bulk}]}`
	smallJobsSQL = `INSERT INTO jetbox.outbox (subject, payload) SELECT $1, to_json(repeat('x', 48)) FROM generate_series(1, $2)`
)

// TestBacklog_CostsLittle is a benchmark for Linux. It commits a backlog of 50-byte jobs, followed by one job for another queue.
func TestBacklog_CostsLittle(t *testing.T) {
	if *backlogRounds == 0 {
		t.Skip("not a check: run this benchmark on a quiet machine, with -v -timeout 1h -backlog-rounds 3")
	}
	binaries := slices.DeleteFunc([]string{testenv.Jetbox(t), *backlogBefore}, func(path string) bool { return path == "" })
	for _, load := range []struct {
		name string
		jobs int
	}{{"slow", 4_000_000}, {"fast", 1_000_000}} {
		t.Run(load.name, func(t *testing.T) {
			figures := map[string][]float64{}
			for range *backlogRounds {
				for _, binary := range binaries {
					t.Run(filepath.Base(binary), func(t *testing.T) {
						for what, value := range measureBacklog(t, binary, "jobs."+load.name, load.jobs) {
							figures[what+", "+binary] = append(figures[what+", "+binary], value)
						}
					})
				}
				slices.Reverse(binaries)
			}
			var lines []string
			for what, values := range figures {
				lines = append(lines, fmt.Sprintf("%s: median %.1f of %.1f", what, percentile(values, 50), values))
			}
			slices.Sort(lines)
			t.Log("\n" + strings.Join(lines, "\n"))
		})
	}
}

// measureBacklog runs one round. With fast jobs, it stops once they have all finished. With slow jobs, it stops ten seconds after the
// other queue's job has run, or as soon as the process uses more than 512 MB, at which point a container of that size would be killed.
func measureBacklog(t *testing.T, binary, subject string, jobs int) map[string]float64 {
	l := newDefaultPostgresLab(t)
	l.binary, l.env = binary, []string{"GOMEMLIMIT=409MiB", "SHUTDOWN_TIMEOUT=2s"}
	l.exec(backlogSQL)
	l.write(benchYAML)
	data := filepath.Join(l.dir, "data")
	p := l.start("up", "up", "", "--data-dir", data)
	l.eventually(2, `SELECT count(*) FROM jetbox.consumer`)
	l.exec(smallJobsSQL, subject, jobs)
	began, cpu := time.Now(), busySeconds(t)
	mail := testenv.Value[string](t, l.db, `SELECT jetbox.enqueue('jobs.mail', '1')::text`)
	last := testenv.Value[string](t, l.db, `SELECT message_id::text FROM jetbox.outbox WHERE id = $1`, jobs)
	const doneSQL = `SELECT count(*) FROM jetbox.inbox WHERE message_id = $1`
	figures := map[string]float64{}
	await := func(done func() bool) bool {
		for !done() {
			time.Sleep(100 * time.Millisecond)
			figures["files in MB"] = max(figures["files in MB"], megabytesIn(data))
			if figures["memory in MB"] = peakMegabytes(t, p); figures["memory in MB"] > 512 && subject == "jobs.slow" {
				return false
			}
		}
		return true
	}
	if !await(func() bool { return l.count(doneSQL, mail) == 1 }) {
		figures["seconds until memory ran out"] = time.Since(began).Seconds()
		return figures
	}
	ran := time.Now()
	figures["delay of another queue in seconds"] = ran.Sub(began).Seconds()
	if subject == "jobs.slow" {
		await(func() bool { return time.Since(ran) > 10*time.Second })
		return figures
	}
	await(func() bool { return l.count(doneSQL, last) == 1 })
	figures["CPU seconds of the machine"], figures["seconds to drain"] = busySeconds(t)-cpu, time.Since(began).Seconds()
	l.eventually(jobs+1, `SELECT count(*) FROM jetbox.inbox`)
	return figures
}

// procNumber returns the sum of the given fields in the line of a file in /proc that begins with label.
func procNumber(t *testing.T, path, label string, fields ...int) (sum float64) {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	_, line, _ := strings.Cut(string(text), label)
	for _, i := range fields {
		n, err := strconv.ParseFloat(strings.Fields(line)[i], 64)
		if err != nil {
			t.Fatal(err)
		}
		sum += n
	}
	return sum
}

// busySeconds returns the CPU time of the whole machine, in user mode, in the kernel and in interrupts.
func busySeconds(t *testing.T) float64 {
	return procNumber(t, "/proc/stat", "cpu ", 0, 1, 2, 5, 6) / 100
}

func peakMegabytes(t *testing.T, p *process.Process) float64 {
	return procNumber(t, fmt.Sprintf("/proc/%d/status", p.PID()), "VmHWM:", 0) / 1024
}

func megabytesIn(dir string) (sum float64) {
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error { // NATS deletes files at any time, so errors are expected
		if info, err := os.Stat(path); err == nil {
			sum += float64(info.Size()) / (1 << 20)
		}
		return nil
	})
	return sum
}
