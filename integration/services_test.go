package integration_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestServices_TheExamplePrintsWhatItsREADMESays(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("psql"); err != nil {
		without(t, "this machine has no psql")
	}
	cmd := exec.CommandContext(t.Context(), "../examples/services/run")
	cmd.Env = append(os.Environ(), "JETBOX="+testenv.Jetbox(t))
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	readme, err := os.ReadFile("../examples/services/README.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"billing has 80 paid and 20 cancelled invoices\n", "shipping has 80 shipments for 80 orders\n"} {
		if !strings.Contains(string(out), want) || !strings.Contains(string(readme), want) {
			t.Errorf("%q is missing from the README or from the output:\n%s", want, out)
		}
	}
}
