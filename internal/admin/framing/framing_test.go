package framing_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/jetboxhq/jetbox/internal/admin/framing"
)

func TestMayBeAmbiguous_IsFalseOnlyIfNoLengthAccompaniesTheChunks(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = fmt.Fprint(w, framing.MayBeAmbiguous(r))
	}))
	server.Listener = framing.Watch(server.Config, server.Listener)
	server.Start()
	defer server.Close()
	for headers, want := range map[string]string{
		"Transfer-Encoding: chunked\r\nContent-Type: text/plain": "false",
		"Content-Length: 5": "false",
		"Transfer-Encoding: chunked\r\nContent-Length: 5": "true",
		"CONTENT-length: 5\r\nTransfer-Encoding: chunked": "true",
	} {
		conn, err := net.Dial("tcp", server.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		// Send one byte at a time, because the header name may be split across several reads.
		for _, b := range []byte("POST / HTTP/1.1\r\nHost: a\r\n" + headers + "\r\n\r\n0\r\n\r\n") {
			if _, err := conn.Write([]byte{b}); err != nil {
				t.Fatal(err)
			}
		}
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(response.Body); err != nil || string(got) != want {
			t.Errorf("with %q, MayBeAmbiguous = %s (%v), want %s", headers, got, err, want)
		}
	}
}
