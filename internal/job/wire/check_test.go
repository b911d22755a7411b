package wire

import (
	"regexp"
	"testing"
)

// subjectRule is what migrations/functions/outbox.sql asks of a subject.
var subjectRule = regexp.MustCompile(`^[A-Za-z0-9-][A-Za-z0-9_-]*(\.[A-Za-z0-9_-]+){0,15}\z`)

func FuzzCheckSubject_AgreesWithTheTable(f *testing.F) {
	for _, s := range []string{"jobs.a", "", ".", "a..b", "a.", "$JS.API", "_INBOX.x", "a._b", "-", "a b", "a\n", "a.>", "ä", "a.b.c.d.e.f.g.h.i.j.k.l.m.n.o.p.q"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		want := subjectRule.MatchString(s) && len(s) <= 200
		if err := CheckSubject(s); (err == nil) != want {
			t.Errorf("CheckSubject(%q) = %v, and the table accepts it: %t", s, err, want)
		}
	})
}
