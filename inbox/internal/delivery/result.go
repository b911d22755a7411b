package delivery

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// MaxResult is the maximum size of a result. It equals the outbox's payload limit, because a result can become the
// payload of the next step.
const MaxResult = 900_000

// truncatedSize is how much of an oversized result is kept. Escaping can make it six times as long, which is still below MaxResult.
const truncatedSize = 100_000

// NextStep returns the subject of the step that follows if d is done, or "" if there is none.
func (d *Delivery) NextStep() string {
	switch {
	case d.TooLate:
		return ""
	case d.Declined:
		return d.Handler.OnDeclined
	}
	return d.Handler.Then
}

// FitResult returns result in the form in which it is stored. A result that is larger than MaxResult is replaced by an object that
// contains its beginning. If a next step needs that result as its payload, FitResult returns a permanent error instead.
func (d *Delivery) FitResult(result *string) (*string, error) {
	if result == nil || len(*result) <= MaxResult {
		return result, nil
	}
	if next := d.NextStep(); next != "" && !d.AnswersLater() {
		return nil, verdict.Permanent(fmt.Errorf("the result is larger than %d bytes, so it cannot be the payload of the next step %s: "+
			"store it elsewhere and return a reference to it", MaxResult, next))
	}
	text := *result
	if json.Unmarshal([]byte(text), &text) != nil { // only a string is unquoted
		text = *result
	}
	marked, err := wire.JSON(struct {
		Truncated bool   `json:"truncated"`
		Beginning string `json:"beginning"`
	}{true, deadletter.Text(strings.ToValidUTF8(text[:min(len(text), truncatedSize)], ""))})
	return new(string(marked)), err
}
