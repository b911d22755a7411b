// Package differential tests that losing the NATS server inside jetbox up changes nothing that a user can observe.
//
// The test runs a seeded random scenario in two installations. One keeps its broker, and the other loses it at random
// points. README.md explains how to run and extend the test.
package differential
