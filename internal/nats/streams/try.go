package streams

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"
)

// Try applies the replicas and limits of want to the existing streams, because only the server knows whether it can provide
// them. This tells a standby relay, while the leader is still publishing, whether it would be able to take over. Subjects and
// retention affect which messages are stored, so only the leader changes them.
func Try(ctx context.Context, js jetstream.JetStream, want []jetstream.StreamConfig) error {
	var wrong []error
	for _, w := range want {
		info, err := lookUp(ctx, js, w.Name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			continue
		}
		if err != nil {
			return fmt.Errorf("stream %s: look up: %w", w.Name, err)
		}
		w.Subjects, w.Retention = info.Config.Subjects, info.Config.Retention
		target, edits, err := judge(info.Config, w)
		if err == nil && len(edits) > 0 {
			if _, err = js.UpdateStream(ctx, target); err != nil {
				err = refused(ctx, js, target, "update", err)
			}
		}
		wrong = append(wrong, err)
	}
	return errors.Join(wrong...)
}
