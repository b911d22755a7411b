package dashboard

import "time"

// SetTimeout replaces the time limit for a page. It must be called before the first request.
func (d *Dashboard) SetTimeout(timeout time.Duration) { d.timeout = timeout }

// Patterns returns the patterns of all routes that require a scope.
func (d *Dashboard) Patterns() (list []string) {
	for _, r := range d.routes() {
		list = append(list, r.pattern)
	}
	return list
}

// ForgetTimelines empties the cache of the charts.
func (d *Dashboard) ForgetTimelines() { d.timelines.forget() }
