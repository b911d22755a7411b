package wire

import (
	"bytes"
	"encoding/json"
)

// JSON is like json.Marshal, but does not escape <, > and &, which would make a result with HTML up to six times as large.
func JSON(v any) ([]byte, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(v)
	return bytes.TrimSuffix(text.Bytes(), []byte("\n")), err
}
