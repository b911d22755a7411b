package typed_test

import (
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/typed"
)

func TestText_IsUTF8WhateverAnEditorWrites(t *testing.T) {
	t.Parallel()
	for name, file := range map[string]string{
		"clean": "ä: 1\n", "byte order mark": "\xef\xbb\xbfä: 1\n", "UTF-16 of Windows": "\xff\xfe\xe4\x00:\x00 \x001\x00\n\x00", "the other UTF-16": "\xfe\xff\x00\xe4\x00:\x00 \x001\x00\n",
	} {
		if got := string(typed.Text([]byte(file))); got != "ä: 1\n" {
			t.Errorf("%s is read as %q", name, got)
		}
	}
	if got := string(typed.Text([]byte("a\xff"))); got != "a\xff" {
		t.Errorf("what is no text is read as %q, want it unchanged", got)
	}
}

func TestUnquote_RemovesWhatBelongsToTheFileAndNotToTheValue(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"a": "a", " a\r": "a", `"a b"`: "a b", "'a'\r\n": "a", "\u00a0a\u200b": "a", `"a'`: `"a'`, `"`: `"`, ``: ``, `a "b"`: `a "b"`, `""`: ``,
	} {
		if got := typed.Unquote(text); got != want {
			t.Errorf("%q is read as %q, want %q", text, got, want)
		}
	}
}

func TestDuration_TakesDaysAndSpaces(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"90s": 90 * time.Second, "1h30m": 90 * time.Minute, "30 s": 30 * time.Second, "14d": 336 * time.Hour, "1 day": 24 * time.Hour, "2 weeks": 336 * time.Hour,
		"1d 12h": 36 * time.Hour, "1.5 hours": 90 * time.Minute, " 5min ": 5 * time.Minute, "-1s": -time.Second, "0": 0,
	} {
		if got, err := typed.Duration(text); err != nil || got != want {
			t.Errorf("%q is read as %v, %v, want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "5", "s", "1h1x", "30M", "1,5h", "1 month", "5 5s", "999999999999d", "--1s"} {
		if got, err := typed.Duration(text); err == nil {
			t.Errorf("%q is read as %v, want an error", text, got)
		}
	}
}

func TestTime_TakesWhatPostgresAndJetboxPrint(t *testing.T) {
	t.Parallel()
	zone := time.FixedZone("", 2*3600)
	want := time.Date(2026, 12, 22, 17, 0, 57, 0, time.UTC)
	for _, text := range []string{
		"2026-12-22T17:00:57Z", "2026-12-22t17:00:57z", "2026-12-22T19:00:57+02:00", "2026-12-22 17:00:57+00", "2026-12-22 19:00:57.000 +0200",
		"2026-12-22 17:00:57 UTC", "2026-12-22 19:00:57", "2026-12-22 19:00:57.000",
	} {
		if got, err := typed.Time(text, zone); err != nil || !got.Equal(want) {
			t.Errorf("%q is read as %v, %v, want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "22.12.2026 19:00", "2026-12-22", "2026-13-22 19:00"} {
		if got, err := typed.Time(text, zone); err == nil {
			t.Errorf("%q is read as %v, want an error", text, got)
		}
	}
	if got, err := typed.Time("2026-12-22 19:00:57", nil); err == nil {
		t.Errorf("a time without a zone is read as %v, want an error where nobody knows the zone", got)
	}
}

func TestInt_TakesSizes(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]int64{
		"5": 5, "1_000": 1000, "-1": -1, "10GB": 10_000_000_000, "10 GiB": 10 << 30, "1.5k": 1500, "64MiB": 64 << 20, "2Gi": 2 << 30,
	} {
		if got, err := typed.Int(text); err != nil || got != want {
			t.Errorf("%q is read as %v, %v, want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "1.5", "GB", "1,000", "10 parsecs", "9999999TB", "1e6", "10b"} {
		if got, err := typed.Int(text); err == nil {
			t.Errorf("%q is read as %v, want an error", text, got)
		}
	}
}
