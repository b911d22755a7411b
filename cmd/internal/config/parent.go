package config

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
)

// FromParent reads the configuration of jetbox up --stdio, which has the keys of jetbox.yaml in JSON. A handler without sql, http or
// exec is run by the parent process.
func FromParent(text json.RawMessage) (File, error) {
	// Encode the value again, because YAML rejects the surrogate pairs that some JSON encoders write.
	var value any
	in := json.NewDecoder(bytes.NewReader(text))
	in.UseNumber()
	err := in.Decode(&value)
	if err == nil {
		text, err = json.Marshal(value)
	}
	if err != nil {
		return File{}, fmt.Errorf("configuration: %w", err)
	}
	f, err := (&decoder{file: "configuration", text: text, fromParent: true}).parse()
	if err == nil && len(f.Worker.Handlers) == 0 {
		err = errors.New("configuration: worker.handlers is empty: define at least one job")
	}
	return f, err
}
