package holdups

import "slices"

// reserved counts the jobs of a subject that stay in the outbox until their queue has room.
type reserved struct {
	Stream, Subject string
	Jobs            int64
}

const reservedSQL = `SELECT stream, subject, sum(n - sent) AS jobs FROM jetbox.reserve WHERE sent < n GROUP BY stream, subject ORDER BY jobs DESC LIMIT $1`

// addReserved counts the reserved jobs as messages of their streams and consumers, because they are waiting for a worker too.
func (f *Facts) addReserved() {
	for _, r := range f.reserved {
		i := slices.IndexFunc(f.Streams, func(s Stream) bool { return s.Name == r.Stream && !s.Gone })
		if i < 0 {
			continue
		}
		s := &f.Streams[i]
		if s.BySubject == nil {
			s.BySubject = map[string]int64{}
		}
		s.Messages += r.Jobs
		s.BySubject[r.Subject] += r.Jobs
		if i := slices.IndexFunc(s.Consumers, func(c Consumer) bool { return c.Takes(r.Subject) }); i >= 0 {
			s.Consumers[i].Waiting += r.Jobs
		}
	}
}
