package differential

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

var isolatedFlag = flag.Bool("isolated", false, "let processes and commands reach the embedded NATS server only through Postgres")

func (in *installation) isolateIfRequested(t *testing.T) {
	if *isolatedFlag || strings.HasPrefix(t.Name(), "TestModel_IsolatedReplicas") {
		in.advertise = func() string { return testenv.UnreachableAddress(t) }
	}
}

// isolatedSeeds run several processes of the binary and of package embedded, with failovers, commands and large payloads.
var isolatedSeeds = []uint64{1002, 1031}

func TestModel_IsolatedReplicasObeyTheRules(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	binary := binaryUnderTest(t)
	for _, seed := range isolatedSeeds {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			t.Parallel()
			found, dir := play(t, binary, generate(seed))
			if len(found) > 0 {
				t.Fatalf("the model has found %v, and its logs are in %s: shrink the script with -run TestModel_Histories -isolated -seed %d", found, dir, seed)
			}
			logs, err := filepath.Glob(filepath.Join(dir, "*", "*.log"))
			if err != nil || !slices.ContainsFunc(logs, func(name string) bool {
				text, err := os.ReadFile(name)
				return err == nil && bytes.Contains(text, []byte("jobs arrive through Postgres"))
			}) {
				t.Fatalf("no log in %s shows a route through Postgres: %v", dir, err)
			}
			removeLogs(t, dir)
		})
	}
}
