package main

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// layers lists, for each package below outbox and inbox, the sibling packages that it may import. Packages outbox and inbox may
// import all of their internal packages. docs/design.md describes what each package does.
var layers = map[string]string{
	"inbox/internal/broker":     "delivery layout metrics verdict",
	"inbox/internal/call":       "delivery verdict",
	"inbox/internal/delivery":   "verdict",
	"inbox/internal/renewal":    "",
	"inbox/internal/layout":     "",
	"inbox/internal/metrics":    "delivery",
	"inbox/internal/processor":  "call delivery metrics queue store successors transact verdict",
	"inbox/internal/queue":      "delivery",
	"inbox/internal/running":    "call delivery store",
	"inbox/internal/sqltx":      "",
	"inbox/internal/store":      "broker delivery layout verdict",
	"inbox/internal/retries":    "delivery store",
	"inbox/internal/successors": "delivery store",
	"inbox/internal/transact":   "call delivery renewal store verdict",
	"inbox/internal/verdict":    "",

	"outbox/internal/records":      "",
	"outbox/internal/declared":     "records",
	"outbox/internal/doorbell":     "",
	"outbox/internal/lease":        "",
	"outbox/internal/ledger":       "lease records turns",
	"outbox/internal/metrics":      "",
	"outbox/internal/ownership":    "declared ledger records route",
	"outbox/internal/partitions":   "",
	"outbox/internal/postgres":     "",
	"outbox/internal/publish":      "declared lease metrics records route turns",
	"outbox/internal/read":         "declared metrics partitions records",
	"outbox/internal/relaytest":    "postgres",
	"outbox/internal/repair":       "declared ledger metrics ownership partitions postgres records",
	"outbox/internal/reserve":      "records",
	"outbox/internal/route":        "",
	"outbox/internal/schedules":    "",
	"outbox/internal/subscription": "metrics",
	"outbox/internal/turns":        "declared postgres read records",
}

// The test opens the source files itself, so that a new import invalidates the test cache.
func TestArchitecture_InternalPackagesPointOneWay(t *testing.T) {
	t.Parallel()
	packages := source(t)
	for folder, files := range packages {
		half, _, below := strings.Cut(folder, "/internal/")
		if !below || half != "outbox" && half != "inbox" {
			continue
		}
		allowed, known := layers[folder]
		if !known {
			t.Errorf("%s has no line in layers: say what it may import", folder)
		}
		for _, f := range files {
			for _, i := range f.Imports {
				name, ours := strings.CutPrefix(strings.Trim(i.Path.Value, `"`), module+half+"/internal/")
				if ours && !slices.Contains(strings.Fields(allowed), name) {
					t.Errorf("%s imports %s: layers does not allow that", folder, name)
				}
			}
		}
	}
	for folder := range layers {
		if packages[folder] == nil {
			t.Errorf("layers has a line for %s, which does not exist", folder)
		}
	}
}

func TestArchitecture_ThePackageMapIsComplete(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/design.md")
	if err != nil {
		t.Fatal(err)
	}
	_, packageMap, _ := strings.Cut(string(page), "## Package map")
	relay, worker, _ := strings.Cut(strings.Split(packageMap, "```")[1], "\ninbox ")
	for folder := range layers {
		half, name, _ := strings.Cut(folder, "/internal/")
		if !strings.Contains(map[string]string{"outbox": relay, "inbox": worker}[half], "\n  "+name+" ") {
			t.Errorf("the package map in docs/design.md lacks %s", folder)
		}
	}
}
