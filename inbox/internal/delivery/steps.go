package delivery

import (
	"context"
	"regexp"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/job/tracing"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// notInherited matches the headers that describe one message or its body, and those that the outbox reserves.
var notInherited = regexp.MustCompile(`(?i)^(content-.*|(repr-)?digest|etag|ce-.*|scheduled-at|job-expires-at|trace(parent|state)|status|description)$`)

// maxHeaders is the outbox's limit for the JSON text of a message's headers.
const maxHeaders = 8192

// StepHeaders returns the JSON-encoded headers of d's next step: the application's headers, and those that continue d's trace.
// It omits headers that the outbox would reject, which can only come from another publisher. If the headers are too large, it
// drops the trace first, because a step that runs without its tenant is worse than a step without a trace.
func (d *Delivery) StepHeaders() *string {
	headers := nats.Header{}
	for name, values := range d.Env.Headers {
		if !notInherited.MatchString(name) && wire.CheckHeader(name, strings.Join(values, ",")) == nil {
			headers[name] = values
		}
	}
	untraced := deadletter.HeaderText(headers)
	tracing.Inject(d.begin(context.Background()), headers)
	if traced := deadletter.HeaderText(headers); traced == nil || len(*traced) <= maxHeaders {
		return traced
	}
	return untraced
}
