package fleet

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"

	"github.com/nats-io/nats-server/v2/server"
)

// The NATS server has three users, and a client's token selects one of them. The relay's token is random, and the other two
// tokens are derived from it. The view jetbox.live_broker can therefore give each Postgres role its token without storing the
// derived tokens.

// workerPermissions allow a worker to manage its consumer and to receive and acknowledge messages.
func workerPermissions() *server.Permissions {
	return &server.Permissions{
		Publish: &server.SubjectPermission{Allow: []string{
			"$JS.API.INFO", "$JS.API.STREAM.INFO.*", "$JS.API.STREAM.NAMES", "$JS.API.CONSUMER.>", "$JS.ACK.>",
			"_INBOX_relay.copies.>",
		}},
		Subscribe: &server.SubjectPermission{Allow: []string{"_INBOX_worker.>"}},
	}
}

// operatorPermissions allow commands and the dashboard to read the state of streams and consumers, and to pause a consumer.
// No reply to these requests contains a message.
func operatorPermissions() *server.Permissions {
	return &server.Permissions{
		Publish: &server.SubjectPermission{Allow: []string{
			"$JS.API.INFO", "$JS.API.STREAM.INFO.*", "$JS.API.STREAM.NAMES", "$JS.API.STREAM.LIST",
			"$JS.API.CONSUMER.INFO.*.*", "$JS.API.CONSUMER.NAMES.*", "$JS.API.CONSUMER.LIST.*", "$JS.API.CONSUMER.PAUSE.*.*",
		}},
		Subscribe: &server.SubjectPermission{Allow: []string{"_INBOX_operator.>", "_INBOX_doctor.>"}},
	}
}

// logins authenticates the clients of a server.
type logins struct{ relayToken string }

// Check is called by the server for each new connection.
func (l logins) Check(client server.ClientAuthentication) bool {
	has := func(token string) bool {
		return subtle.ConstantTimeCompare([]byte(client.GetOpts().Token), []byte(token)) == 1
	}
	switch {
	case has(l.relayToken):
		client.RegisterUser(&server.User{Username: "relay"})
	case has(l.token("worker")):
		client.RegisterUser(&server.User{Username: "worker", Permissions: workerPermissions()})
	case has(l.token("operator")):
		client.RegisterUser(&server.User{Username: "operator", Permissions: operatorPermissions()})
	default:
		return false
	}
	return true
}

// token returns the token of a restricted user, as jetbox.live_broker computes it.
func (l logins) token(user string) string {
	sum := sha256.Sum256([]byte(user + ":" + l.relayToken))
	return hex.EncodeToString(sum[:])
}
