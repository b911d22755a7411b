// Package handlers has HTTP endpoints and commands handle messages. Such a call happens at least once, and each attempt
// has the same idempotency key. No transaction is open meanwhile. The answer is the message's result, and is committed with
// its ID. An error never holds a payload, a header or a URL.
//
//	message ─▶ request or environment ─▶ call ─▶ verdict: result | retry | dead letter
package handlers

import (
	"bytes"
	"context"
	"encoding/json"
	"unicode/utf8"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// maxResult is the inbox's limit for a result.
const maxResult = 900_000

// declined is result for an answer that is a no.
func declined(ctx context.Context, answer []byte) (json.RawMessage, error) {
	r, err := result(answer)
	if err != nil {
		return nil, err
	}
	return inbox.Declined(ctx, r)
}

// result makes JSON of what a call answered: JSON stays as it is, text becomes a string, all else {"base64": "…"}.
func result(answer []byte) (json.RawMessage, error) {
	text := bytes.TrimSpace(answer)
	switch {
	case len(answer) > maxResult: // the output is incomplete, and the worker will mark it as truncated
		return wire.JSON(string(answer))
	case len(text) == 0:
		return nil, nil
	case !utf8.Valid(text):
		return json.Marshal(map[string][]byte{"base64": answer})
	case json.Valid(text):
		return text, nil
	}
	return wire.JSON(string(text))
}
