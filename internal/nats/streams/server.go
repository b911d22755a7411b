package streams

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/natsext"
)

// smallestCluster is how many servers JetStream needs to go on without one. If fewer answer, one may be away.
const smallestCluster = 3

// versions returns those of the servers that may keep the streams of js, or nothing if it cannot learn them. Without
// all, a server may be away: an older one refuses a stream with a setting that it does not know, or takes it offline. A
// cluster with a server older than 2.14 gives nothing either: with 2.12.8, a replicated work queue may keep messages of
// an atomic batch for more than a minute after their acks.
func versions(ctx context.Context, js jetstream.JetStream) (found []string, all bool) {
	nc := js.Conn()
	switch o := js.Options(); {
	case o.Domain != "" || o.APIPrefix != "": // the streams are on servers behind this one
		return nil, true
	case nc.ConnectedClusterName() == "":
		return []string{nc.ConnectedServerVersion()}, true
	}
	found, err := askEach(ctx, nc)
	switch {
	case err != nil || len(found) < smallestCluster:
		return nil, false
	case !eachAtLeast(found, 2, 14):
		return nil, true
	}
	return found, true
}

// askEach waits for a second after each answer: nobody tells a client how many servers there are.
func askEach(ctx context.Context, nc *nats.Conn) (versions []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	const everyServer = "$SYS.REQ.ACCOUNT.PING.CONNZ" // answers any account there
	answers, err := natsext.RequestMany(ctx, nc, everyServer, []byte(`{"limit": 1}`), natsext.RequestManyStall(time.Second))
	if err != nil {
		return nil, err
	}
	for m, err := range answers {
		if err != nil {
			return nil, err
		}
		var answer struct {
			Server struct {
				Version string `json:"ver"`
			} `json:"server"`
		}
		if err := json.Unmarshal(m.Data, &answer); err != nil {
			return nil, err
		}
		versions = append(versions, answer.Server.Version)
	}
	return versions, nil
}

// eachAtLeast is false where no version is known.
func eachAtLeast(versions []string, major, minor int) bool {
	return len(versions) > 0 && !slices.ContainsFunc(versions, func(v string) bool { return !atLeast(v, major, minor) })
}

func atLeast(version string, major, minor int) bool {
	var haveMajor, haveMinor int
	if _, err := fmt.Sscanf(version, "%d.%d", &haveMajor, &haveMinor); err != nil {
		return false
	}
	return haveMajor > major || (haveMajor == major && haveMinor >= minor)
}
