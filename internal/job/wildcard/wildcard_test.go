package wildcard

import "testing"

func TestCovers_MatchesAsTheServerDoes(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		pattern, subject string
		want             bool
	}{
		{"jobs.>", "jobs.email", true},
		{"jobs.>", "jobs.email.send", true},
		{"jobs.>", "jobs", false},
		{"jobs.*", "jobs.email", true},
		{"jobs.*", "jobs.email.send", false},
		{"jobs.*", "jobs.>", false},
		{"jobs.>", "jobs.*", true},
		{"jobs.email", "jobs.*", false},
		{"*.email", "jobs.email", true},
		{"jobs.email", "jobs.email", true},
		{"jobs.email", "jobs.emails", false},
		{"jobs", "jobs.email", false},
		{">", "jobs", true},
		{"jobs.>", "jobs.", false},
		{"jobs.*", "jobs.", false},
	} {
		if got := Covers(tt.pattern, tt.subject); got != tt.want {
			t.Errorf("Covers(%q, %q) = %v, want %v", tt.pattern, tt.subject, got, tt.want)
		}
	}
}
