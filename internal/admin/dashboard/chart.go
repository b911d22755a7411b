package dashboard

import (
	"fmt"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/words"
)

// chart is a line chart of a value over the last hour.
type chart struct {
	What    string
	Since   time.Time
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

func (p flowPage) newChart(what string) *chart {
	return &chart{What: what, Since: p.At.Add(-time.Hour)}
}

// Pending returns the chart of the outbox backlog.
func (p flowPage) Pending() *chart {
	c := p.newChart("waiting")
	for _, m := range p.Minutes {
		c.add(m.Minute, float64(m.Pending))
	}
	c.add(p.At, float64(p.Outbox.Pending))
	return c
}

// Waiting returns the chart of a stream's backlog.
func (p flowPage) Waiting(s holdups.Stream) *chart {
	c := p.newChart("waiting")
	for _, m := range p.Minutes {
		c.add(m.Minute, float64(m.Waiting[s.Name]))
	}
	c.add(p.At, float64(s.Waiting()))
	return c
}

// Rate returns the chart of messages processed per second.
func (p flowPage) Rate() *chart {
	c := p.newChart("per second")
	for i := 1; i < len(p.Minutes); i++ {
		before, now := p.Minutes[i-1], p.Minutes[i]
		c.add(now.Minute, max(0, float64(now.Done-before.Done)/now.Minute.Sub(before.Minute).Seconds()))
	}
	c.add(p.At, p.DonePerSecond)
	return c
}

// Most returns the highest value in the chart.
func (c *chart) Most() string { return words.Rate(c.highest) }

// The size of a chart's SVG view box. The page scales it to fit.
const chartWidth, chartHeight = 300, 40

// Line returns the points for an SVG polyline. The period before the first point is left empty.
func (c *chart) Line() string {
	var line []string
	for _, p := range c.points {
		x := chartWidth * p.at.Sub(c.Since).Hours()
		line = append(line, fmt.Sprintf("%.1f,%.1f", x, chartHeight-1.5-(chartHeight-3)*p.value/max(1, c.highest)))
	}
	if len(line) == 1 { // a polyline needs at least two points
		line = append(line, line[0])
	}
	return strings.Join(line, " ")
}

// Start returns the x coordinate of the first point.
func (c *chart) Start() string {
	return fmt.Sprintf("%.1f", chartWidth*c.points[0].at.Sub(c.Since).Hours())
}
