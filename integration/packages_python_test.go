package integration_test

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// python has the packages in packages/python/environment.yml. .ci/run sets TEST_PYTHON if it can install them.
var python = cmp.Or(os.Getenv("TEST_PYTHON"), "python3")

func needPython(t *testing.T) {
	t.Helper()
	const imports = "import django.tasks, greenlet, psycopg_pool; from sqlalchemy.orm import mapped_column" // old versions lack these
	if os.Getenv("TEST_PYTHON") == "" && exec.CommandContext(t.Context(), python, "-c", imports).Run() != nil {
		t.Skip("set TEST_PYTHON to an interpreter that has the packages in packages/python/environment.yml")
	}
}

func pythonApplication(t *testing.T, adapter string) application {
	t.Helper()
	needPython(t)
	dir, err := filepath.Abs("../packages/python")
	if err != nil {
		t.Fatal(err)
	}
	env := []string{fmt.Sprintf("PYTHONPATH=%s/src:%[1]s/tests", dir), "PYTHONDONTWRITEBYTECODE=1", "DJANGO_SETTINGS_MODULE=djangoshop.settings"}
	if adapter == "django" {
		return application{work: []string{python, "-m", "django", "jetbox"}, env: env, prefix: "jobs.djangoshop.tasks."}
	}
	shop := dir + "/tests/shop.py"
	return application{work: []string{python, shop, adapter, "work"}, enqueue: []string{python, shop, adapter, "enqueue"}, env: env, prefix: "jobs."}
}

func TestPythonPackage(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	check(t, "psycopg", pythonApplication(t, "psycopg"), adapterClaims, packageClaims)
	for _, adapter := range []string{"async-psycopg", "sqlalchemy", "async-sqlalchemy"} {
		check(t, adapter, pythonApplication(t, adapter), adapterClaims)
	}
	check(t, "sqlalchemy", pythonApplication(t, "sqlalchemy"), claims{"FailsAJobThatEndsItsOwnTransaction": func(d *deployment) {
		d.failsJobs(map[string]string{"rollback": "closed transaction", "swallow": "caught a SQL error"})
		d.await("0", `SELECT count(*) FROM effect`)
	}})
	check(t, "django", pythonApplication(t, "django"), adapterClaims, claims{"ImplementsDjangoTasks": (*deployment).implementsDjangoTasks})
}

func (d *deployment) implementsDjangoTasks() {
	mustExecute(d.t, d.dir, d.env, python, "-m", "django", "test", "--noinput", "djangoshop")
	d.replica("worker")
	mustExecute(d.t, d.dir, d.env, python, "-m", "djangoshop.results")
	if out := mustExecute(d.t, d.dir, d.env, python, "-m", "django", "jetbox", "dead", "list", "--json"); !strings.Contains(out, "OutOfStock") {
		d.t.Errorf("manage.py jetbox dead list lacks the failed task:\n%s", out)
	}
}
