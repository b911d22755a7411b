// Package progress has what handlers of all kinds report with: the tokens with which an HTTP endpoint may report on its
// message, or answer it, and the rule for a cursor.
package progress

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/google/uuid"
)

// MaxCursor is how many bytes a cursor may have.
const MaxCursor = 4000

// IsCursor reports whether text can be a cursor. jetbox.progress has the same rule.
func IsCursor(text string) bool {
	return len(text) <= MaxCursor && utf8.ValidString(text) && !strings.ContainsFunc(text, unicode.IsControl)
}

// KeySQL returns the key that workers and the jobs API share.
const KeySQL = `SELECT jetbox.progress_key()`

type right string

const (
	report right = "progress_"
	answer right = "result_"
)

// Token lets its bearer say how far one message of one consumer is: progress_<consumer>.<HMAC>.
func Token(key []byte, consumer string, id uuid.UUID) string { return report.token(key, consumer, id) }

// Consumer returns whose token it is, if it is one for message id.
func Consumer(key []byte, token string, id uuid.UUID) (string, bool) {
	return report.consumer(key, token, id)
}

// ResultToken lets its bearer answer one message of one consumer: result_<consumer>.<HMAC>.
func ResultToken(key []byte, consumer string, id uuid.UUID) string {
	return answer.token(key, consumer, id)
}

// ResultConsumer is Consumer for a ResultToken.
func ResultConsumer(key []byte, token string, id uuid.UUID) (string, bool) {
	return answer.consumer(key, token, id)
}

func (r right) token(key []byte, consumer string, id uuid.UUID) string {
	mac := hmac.New(sha256.New, key)
	if r != report { // its tokens name nothing else
		_, _ = mac.Write([]byte(r)) // a hash takes everything
	}
	_, _ = mac.Write([]byte(consumer + "/" + id.String()))
	return string(r) + consumer + "." + hex.EncodeToString(mac.Sum(nil))
}

func (r right) consumer(key []byte, token string, id uuid.UUID) (string, bool) {
	consumer, _, _ := strings.Cut(strings.TrimPrefix(token, string(r)), ".") // no consumer has a dot in its name
	return consumer, len(key) > 0 && hmac.Equal([]byte(token), []byte(r.token(key, consumer, id)))
}
