package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"
)

type healthCommand struct {
	HTTPAddr string        `name:"http-addr" placeholder:"127.0.0.1:8080" help:"Address of the jetbox process (HTTP_ADDR)."`
	Timeout  time.Duration `default:"2500ms" help:"How long to wait for a response."`
}

func (c healthCommand) Run(ctx context.Context, w console) error {
	addr := httpAddr(newEnvironment(w.environ).or(c.HTTPAddr, "HTTP_ADDR"))
	if _, port, err := net.SplitHostPort(addr); err != nil || port == "" || port == "0" {
		return mistakes{fmt.Errorf("HTTP_ADDR: %q is not a host:port to connect to", addr)}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, c.Timeout, fmt.Errorf("timed out after %s", c.Timeout))
	defer cancel()
	answer, err := askReady(ctx, "http://"+reachable(addr)+"/readyz")
	if err != nil {
		return fmt.Errorf("health: %w", err)
	}
	_, err = fmt.Fprintln(w.stdout, answer)
	return err
}

// httpAddr returns the address that a flag or a variable names. A port alone is one that only this machine reaches.
func httpAddr(text string) string {
	if _, err := strconv.ParseUint(text, 10, 64); err == nil {
		return net.JoinHostPort("127.0.0.1", text)
	}
	return cmp.Or(text, "127.0.0.1:8080")
}

// checkAddr refuses what no daemon can listen on. Port 0 is any that is free.
func checkAddr(addr string) error {
	_, port, err := net.SplitHostPort(addr)
	if err == nil {
		_, err = new(net.Resolver).LookupPort(context.Background(), "tcp", port)
	}
	if err != nil {
		return fmt.Errorf("--http-addr (or HTTP_ADDR): %q is not a valid address: expected a port from 0 to 65535, or host:port; examples: 8080, 127.0.0.1:8080", addr)
	}
	return nil
}

// reachable is where a client on this machine reaches a daemon that listens on addr.
func reachable(addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); err == nil && (host == "" || ip.IsUnspecified()) {
		return net.JoinHostPort("127.0.0.1", port)
	}
	return addr
}

// askReady returns what the daemon says, as an error unless it is ready. It uses no proxy.
func askReady(ctx context.Context, url string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
	if err != nil {
		return "", errors.Join(err, context.Cause(ctx))
	}
	body, err := io.ReadAll(io.LimitReader(res.Body, 64<<10))
	err = errors.Join(err, res.Body.Close())
	answer := strings.TrimSpace(string(body))
	if err == nil && res.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", res.Status, answer)
	}
	return answer, err
}
