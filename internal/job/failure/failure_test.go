package failure_test

import (
	"errors"
	"fmt"
	"io/fs"
	"testing"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/job/failure"
)

func TestDescribe_NamesTheTypeBehindWrappers(t *testing.T) {
	t.Parallel()
	for want, err := range map[string]error{
		"":             errors.New("only text"),
		"fs.PathError": &fs.PathError{Op: "open", Err: fs.ErrNotExist},
		"KeyError":     &failure.Error{Type: "KeyError", Err: &fs.PathError{Err: fs.ErrNotExist}},
	} {
		if got, _ := failure.Describe(inbox.Permanent(fmt.Errorf("render: %w", err))); got != want {
			t.Errorf("the type of %v is %q, want %q", err, got, want)
		}
	}
}
