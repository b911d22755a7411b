package streams

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// ErrNoLeader means that the replicas of a stream or consumer have no leader, so its state is unknown.
var ErrNoLeader = errors.New("its NATS servers currently have no leader, so its state is unknown")

// Info returns the state of a stream. If the stream has no leader, the state may be outdated, so Info returns an error
// that wraps ErrNoLeader.
func Info(ctx context.Context, js jetstream.JetStream, name string) (*jetstream.StreamInfo, error) {
	s, err := js.Stream(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("stream %s: %w", name, err)
	}
	info := s.CachedInfo()
	if info.Cluster != nil && info.Cluster.Leader == "" {
		return nil, fmt.Errorf("stream %s: %w", name, ErrNoLeader)
	}
	return info, nil
}

// Domain returns the JetStream domain of a stream, or "" if it has none.
func Domain(ctx context.Context, js jetstream.JetStream, name string) (string, error) {
	prefix := strings.TrimSuffix(cmp.Or(js.Options().APIPrefix, jetstream.DefaultAPIPrefix), ".")
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	reply, err := js.Conn().RequestWithContext(ctx, prefix+".STREAM.INFO."+name, nil)
	var info struct {
		Domain string `json:"domain"` // jetstream.StreamInfo does not have this field
	}
	if err == nil {
		err = json.Unmarshal(reply.Data, &info)
	}
	if err != nil {
		return "", fmt.Errorf("look up the domain of stream %s: %w", name, err)
	}
	return info.Domain, nil
}
