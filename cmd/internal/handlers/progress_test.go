package handlers

import (
	"slices"
	"strings"
	"testing"
)

func TestReadProgress_TakesANumberAndWords(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]struct {
		percent float64
		note    string
	}{
		"40 rendering page 12":   {40, "rendering page 12"},
		"40% rendering page 12":  {40, "rendering page 12"},
		"40 % rendering page 12": {40, "rendering page 12"},
		"99.5":                   {99.5, ""},
		"rendering page 12":      {-1, "rendering page 12"},
		"200 pages are left":     {-1, "200 pages are left"},
		"NaN":                    {-1, "NaN"},
		"":                       {-1, ""},
	} {
		if percent, note := readProgress(line); percent != want.percent || note != want.note {
			t.Errorf("%q: %v %q, want %v %q", line, percent, note, want.percent, want.note)
		}
	}
}

func TestLines_ContinueAfterAProgressBarAndAnOverlongLine(t *testing.T) {
	t.Parallel()
	got := slices.Collect(lines(strings.NewReader("cursor=1\r\n\r10 %\r20 %\n" + strings.Repeat("x", 3*maxLine) + "\ncursor=2")))
	if want := []string{"cursor=1", "10 %", "20 %", "cursor=2"}; !slices.Equal(got, want) {
		t.Errorf("lines = %.100q, want %q", got, want)
	}
}

func TestExec_DoesNotWaitForWhoHearsItsProgress(t *testing.T) {
	t.Parallel()
	got, err := script(t, `echo 40 >&3; head -c 1000000 /dev/zero >&3; sleep 300 >/dev/null 2>&1 & echo done`).Call(t.Context(), message())
	if err != nil || string(got) != `"done"` {
		t.Errorf("Call = %s, %v, want done", got, err)
	}
}
