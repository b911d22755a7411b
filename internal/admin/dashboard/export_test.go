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
