package handlers

import (
	"slices"
	"strings"
	"testing"
)

func TestSplitSecrets_JoinsTheLinesOfAWrappedSecret(t *testing.T) {
	t.Parallel()
	a, b, tail := strings.Repeat("a", 64), strings.Repeat("b", 76), "cc=="
	for text, want := range map[string][]string{
		"whsec_aaaa whsec_bbbb\n":                                 {"whsec_aaaa", "whsec_bbbb"},
		"whsec_aaaa\nbbbb":                                        {"whsec_aaaa", "bbbb"},
		"whsec_" + a + "\nwhsec_" + a:                             {"whsec_" + a, "whsec_" + a},
		"whsec_" + a + "\n" + tail + "\n":                         {"whsec_" + a + tail},
		"whsec_" + b + "\r\n" + tail + " whsec_dddd":              {"whsec_" + b + tail, "whsec_dddd"},
		"whsec_" + a + "\n" + tail + "\nwhsec_" + a + "\n" + tail: {"whsec_" + a + tail, "whsec_" + a + tail},
		a + "\n" + tail:                                           {a + tail, a, tail},
	} {
		if got := SplitSecrets(text); !slices.Equal(got, want) {
			t.Errorf("SplitSecrets(%q) = %q, want %q", text, got, want)
		}
	}
}
