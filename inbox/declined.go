package inbox

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
)

var errDeclineOne = errors.New("a job in the batch was declined, so the handler is called again for each job separately")

// Declined reports that the job has finished with a negative result, such as a declined credit card. The handler
// returns its values:
//
//	return inbox.Declined(ctx, receipt)
//
// A declined job has not failed. The message is done, and its effects are committed with its result. The next step is
// Handler.OnDeclined instead of Handler.Then. ctx must be the context that was passed to the handler. If a HandleBatch
// handler calls Declined for a batch of several messages, it is called again for each message separately.
func Declined[R any](ctx context.Context, result R) (R, error) {
	c := call.Of(ctx)
	switch {
	case c == nil: // the handler was called directly, for example by a test
	case len(c.Messages) > 1:
		return result, errDeclineOne
	default:
		c.Messages[0].SetDeclined(true)
	}
	return result, nil
}

// markedNo matches the prefix that identifies a value returned by the SQL function jetbox.declined.
var markedNo = regexp.MustCompile(`^\s*\{\s*"jetbox\.declined"\s*:`)

// readDeclined returns the result of a SQL handler, and whether the handler wrapped it with jetbox.declined.
func readDeclined(text *string) (result *string, declined bool) {
	if text == nil || !markedNo.MatchString(*text) {
		return text, false
	}
	var marked struct {
		Result json.RawMessage `json:"jetbox.declined"`
	}
	if err := json.Unmarshal([]byte(*text), &marked); err != nil {
		return text, false
	}
	if len(marked.Result) == 0 || string(marked.Result) == "null" {
		return nil, true
	}
	return new(string(marked.Result)), true
}
