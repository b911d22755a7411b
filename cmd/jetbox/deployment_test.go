package main

import (
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// Every deployment stops an API process, typically while clients are still waiting for their jobs to finish.
func TestAPI_AnswersAllWhoWaitWhenItStops(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	api := launch(t, i.with(nil), "api")
	url := api.address(t)
	testenv.Eventually(t, "readiness", func() bool { code, _ := get(t, url+"/readyz"); return code == http.StatusOK })
	code, header, body, err := request("POST", url+"/jobs", `{"subject": "`+i.prefix+`.a", "payload": 1}`)
	if err != nil || code != http.StatusAccepted {
		t.Fatalf("POST = %d %s %v", code, body, err)
	}
	type answer struct {
		path, body string
		code       int
		err        error
	}
	answers := make(chan answer, 2)
	for _, path := range []string{"?wait=25s", "/events"} {
		go func() {
			code, _, body, err := request("GET", url+header.Get("Location")+path, "")
			answers <- answer{path, body, code, err}
		}()
	}
	time.Sleep(time.Second) // give both clients time to start waiting
	begin := time.Now()
	api.stop()
	for range 2 {
		if a := <-answers; a.err != nil || a.code != http.StatusOK || !strings.Contains(a.body, `"status":"queued"`) {
			t.Errorf("GET %s = %d %s, %v, want the status so far", a.path, a.code, a.body, a.err)
		}
	}
	if took := time.Since(begin); took > 4*time.Second {
		t.Errorf("the API needed %s to stop", took)
	}
}

// The manifest in deploy/kubernetes limits the pod's memory, and Kubernetes kills a pod that exceeds the limit.
func TestAPI_TakesLargeJobsWithinTheMemoryOfItsPod(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	manifest, err := os.ReadFile("../../deploy/kubernetes/api.yaml")
	if err != nil {
		t.Fatal(err)
	}
	limit := regexp.MustCompile(`limits: \{memory: (\d+)Mi\}`).FindSubmatch(manifest)
	if limit == nil {
		t.Fatal("deploy/kubernetes/api.yaml has no limit in Mi")
	}
	i := install(t, "")
	addr := strings.TrimPrefix(freeAddress(t), "http://")
	api := exec.Command(os.Args[0], "api")
	api.Env = i.with(vars{"JETBOX_IS_THIS_TEST": "1", "HTTP_ADDR": addr}).environ()
	if err := api.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = api.Process.Signal(syscall.SIGTERM); _ = api.Wait() }()
	testenv.Eventually(t, "readiness", func() bool {
		code, _, _, err := request("GET", "http://"+addr+"/readyz", "")
		return err == nil && code == http.StatusOK
	})
	for _, payload := range []string{
		`"` + strings.Repeat("x", 63<<20) + `"`,
		`[` + strings.Repeat(`{"a": 1},`, 7<<20) + `0]`,
	} {
		code, _, body, err := request("POST", "http://"+addr+"/jobs", `{"subject": "`+i.prefix+`.a", "payload": `+payload+`}`)
		if err != nil || code != http.StatusAccepted {
			t.Fatalf("POST = %d %s %v", code, body, err)
		}
	}
	status, err := os.ReadFile("/proc/" + strconv.Itoa(api.Process.Pid) + "/status")
	if err != nil {
		t.Skip("this system does not say how much memory a process has taken:", err)
	}
	peak := regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(status)
	if kB, limit := atoi(t, peak[1]), atoi(t, limit[1]); kB/1024 > limit {
		t.Errorf("the API took %d MiB, and its pod has %d", kB/1024, limit)
	}
}

func atoi(t *testing.T, text []byte) int {
	t.Helper()
	n, err := strconv.Atoi(string(text))
	if err != nil {
		t.Fatal(err)
	}
	return n
}
