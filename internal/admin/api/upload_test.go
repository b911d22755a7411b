package api_test

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// A client stalls in the middle of an upload if, for example, its user closes the laptop.
func TestPost_TakesLargeJobsWhileOtherClientsStall(t *testing.T) {
	t.Parallel()
	s := open(t)
	for range 12 {
		conn, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		send(t, conn, fmt.Sprintf("POST /jobs HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n", 20<<20))
		go func() { _, _ = conn.Write([]byte(`{"subject": "jobs.a", "payload": "` + strings.Repeat("x", 3<<20))) }()
	}
	time.Sleep(200 * time.Millisecond) // wait until most of the body has arrived
	begin := time.Now()
	a := s.do("POST", "/jobs", `{"subject": "jobs.a", "payload": "`+strings.Repeat("x", 2<<20)+`"}`)
	if took := time.Since(begin); a.code != http.StatusAccepted || took > 25*time.Second {
		t.Errorf("a job of 2 MiB got %d %s after %s", a.code, a.body, took)
	}
}

func TestPost_KeepsALargePayloadByteForByte(t *testing.T) {
	t.Parallel()
	s := open(t)
	payload := `{"a": 1.0, "ä": "\u00e4` + strings.Repeat(" <\\\"> ", 400_000) + `"}`
	for _, more := range []string{"", `, "run_at": "2999-01-01T00:00:00Z"`} {
		id := s.post(`{"subject": "jobs.a", "payload": ` + payload + more + `}`)
		if s.count(`SELECT count(*) FROM jetbox.large_payload WHERE message_id = $1 AND payload::text = $2`, id, payload) != 1 {
			t.Errorf("the payload of job %s%s is another one", id, more)
		}
	}
	if a := s.do("POST", "/jobs", `{"subject": "jobs.a", "payload": "`+strings.Repeat("x", 64<<20)+`"}`); a.code != 422 || !strings.Contains(a.body, "payload is at most 67108864 bytes") {
		t.Errorf("a payload of 64 MiB and two quotes got %d %s", a.code, a.body)
	}
}
