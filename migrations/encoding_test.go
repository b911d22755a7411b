package migrations_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"unicode"
)

// Postgres rejects a statement with a character that the database's encoding lacks, even in a comment.
func TestMigrations_AreASCII(t *testing.T) {
	t.Parallel()
	for _, pattern := range []string{"*.sql", "functions/*.sql"} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("found no files that match %s: %v", pattern, err)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil || bytes.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII }) {
				t.Errorf("%s is not plain ASCII (%v)", file, err)
			}
		}
	}
}
