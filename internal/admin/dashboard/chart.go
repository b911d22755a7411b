package dashboard

import (
	"fmt"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/words"
)

// chart is a line chart of a value over the last hour, or since the first sample if that is more recent.
type chart struct {
	What    string
	Since   time.Time
	until   time.Time
	points  []point
	highest float64
}

type point struct {
	at    time.Time
	value float64
}

func (c *chart) add(at time.Time, value float64) {
	if !at.Before(c.Since) {
		c.points, c.highest = append(c.points, point{at, value}), max(c.highest, value)
	}
}

// end adds the current value. If there is no earlier point, it draws that value as a short line, because a single point is invisible.
func (c *chart) end(value float64) *chart {
	if len(c.points) == 0 {
		c.add(c.until.Add(-c.until.Sub(c.Since)/6), value)
	}
	c.add(c.until, value)
	return c
}

func (p flowPage) newChart(what string) *chart {
	span := time.Minute
	if len(p.Minutes) > 0 {
		span = min(max(span, p.At.Sub(p.Minutes[0].Minute)), time.Hour)
	}
	return &chart{What: what, Since: p.At.Add(-span), until: p.At}
}

// Pending returns the chart of the outbox backlog.
func (p flowPage) Pending() *chart {
	c := p.newChart("waiting")
	for _, m := range p.Minutes {
		c.add(m.Minute, float64(m.Pending))
	}
	return c.end(float64(p.Outbox.Pending))
}

// Waiting returns the chart of a stream's backlog.
func (p flowPage) Waiting(s holdups.Stream) *chart {
	c := p.newChart("waiting")
	for _, m := range p.Minutes {
		c.add(m.Minute, float64(m.Waiting[s.Name]))
	}
	return c.end(float64(s.Waiting()))
}

// Rate returns the chart of messages processed per second.
func (p flowPage) Rate() *chart {
	c := p.newChart("per second")
	for i := 1; i < len(p.Minutes); i++ {
		before, now := p.Minutes[i-1], p.Minutes[i]
		c.add(now.Minute, max(0, float64(now.Done-before.Done)/now.Minute.Sub(before.Minute).Seconds()))
	}
	return c.end(p.Jobs().PerSecond)
}

// Most returns the highest value in the chart.
func (c *chart) Most() string { return words.Rate(c.highest) }

// The size of a chart's SVG view box. The page scales it to fit.
const chartWidth, chartHeight = 300, 40

// Line returns the points for an SVG polyline. The period before the first point is left empty.
func (c *chart) Line() string {
	var line []string
	for _, p := range c.points {
		line = append(line, fmt.Sprintf("%.1f,%.1f", c.x(p.at), chartHeight-1.5-(chartHeight-3)*p.value/max(1, c.highest)))
	}
	return strings.Join(line, " ")
}

// Start returns the x coordinate of the first point.
func (c *chart) Start() string {
	return fmt.Sprintf("%.1f", c.x(c.points[0].at))
}

func (c *chart) x(at time.Time) float64 {
	return chartWidth * float64(at.Sub(c.Since)) / float64(c.until.Sub(c.Since))
}
