// Package differential runs seeded random scenarios with real jetbox processes.
//
// The model test checks each scenario's history against eleven rules. The differential test runs a scenario in two
// installations, one of which loses its broker at random points, and compares them. README.md explains how to run and
// extend both.
package differential
