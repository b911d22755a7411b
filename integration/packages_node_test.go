package integration_test

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// buildNodePackage compiles a copy of packages/node and its test application, and returns the copy's directory.
func buildNodePackage(t *testing.T) string {
	t.Helper()
	if _, err := exec.LookPath("npm"); err != nil {
		without(t, "this machine lacks what packages/node needs: %v", err)
	}
	dir := t.TempDir()
	mustExecute(t, "../packages/node", nil, "cp", "-R", "package.json", "package-lock.json", "tsconfig.json", "src", "test", dir)
	mustExecute(t, dir, nil, "npm", "ci", "--prefer-offline", "--no-audit", "--no-fund")
	mustExecute(t, dir, nil, "npx", "tsc")
	mustExecute(t, dir, nil, "npx", "tsc", "-p", "test")
	return dir
}

func nodeApplication(dir, adapter string) application {
	shop := filepath.Join(dir, "test", "dist", "shop.js")
	return application{work: []string{"node", shop, adapter, "work"}, enqueue: []string{"node", shop, adapter, "enqueue"}, prefix: "jobs."}
}

func TestNodePackage(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	dir := buildNodePackage(t)
	check(t, "drizzle", nodeApplication(dir, "drizzle"), adapterClaims, packageClaims)
	check(t, "pg", nodeApplication(dir, "pg"), adapterClaims, claims{
		"CommitsABacklogOnceUnlessItIsCancelled": (*deployment).commitsABacklogOnceUnlessItIsCancelled,
		"FailsAJobThatEndsItsOwnTransaction": func(d *deployment) {
			d.failsJobs(map[string]string{"COMMIT": "ran COMMIT or ROLLBACK", "ROLLBACK": "ran COMMIT or ROLLBACK", "swallow": "caught a SQL error"})
			d.await("COMMIT", `SELECT string_agg(step, ' ') FROM effect`)
		},
	})
	check(t, "kysely", nodeApplication(dir, "kysely"), adapterClaims)
}
