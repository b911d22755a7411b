package main

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	yamlv4 "go.yaml.in/yaml/v4"
)

func TestRelease_RecordsAndPacksTheSameVersions(t *testing.T) {
	t.Parallel()
	python := cmp.Or(os.Getenv("TEST_PYTHON"), "python3")
	if exec.CommandContext(t.Context(), python, "-c", "import tomllib").Run() != nil {
		t.Skip("packages/pack.py needs Python 3.11")
	}
	// Both scripts fail right after they accept a version: this copy of record has no repository around it, and pack.py cannot create its
	// output directory.
	record := filepath.Join(t.TempDir(), "deploy", "record")
	if err := os.Mkdir(filepath.Dir(record), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(record, []byte(readPage(t, "deploy/record")), 0o600); err != nil {
		t.Fatal(err)
	}
	for version, valid := range map[string]bool{
		"v0.1.0": true, "v1.20.3-rc.10": true, "v0.1.0-alpha.0": true, "v0.1.0-beta.1": true,
		"0.1.0": false, "v0.1": false, "v0.1.0-rc1": false, "v0.1.0-dev.1": false, "v0.1.0+7": false, "v0.01.0": false, "v0.1.0-rc.01": false, "v2.0.0": false,
	} {
		for _, command := range [][]string{{"bash", record}, {python, "../../packages/pack.py", "--out", record, "--version"}} {
			out, err := exec.CommandContext(t.Context(), command[0], append(command[1:], version)...).CombinedOutput()
			if refused := strings.Contains(string(out), "is not a version"); refused == valid {
				t.Errorf("%s %s: refused is %t: %v\n%s", command[1], version, refused, err, out)
			}
		}
	}
}

// A registry shows a page without the rest of the repository, so relative links would be broken.
func TestRelease_PublishesNoPageWithARelativeLink(t *testing.T) {
	t.Parallel()
	for _, page := range []string{"packages/node/README.md", "packages/node/REFERENCE.md", "packages/python/README.md"} {
		for _, m := range link.FindAllStringSubmatch(readPage(t, page), -1) {
			if m[1] != "" {
				t.Errorf("%s links to %s: use a URL that begins with https://github.com/jetboxhq/jetbox/blob/main/", page, m[1])
			}
		}
	}
}

type workflowStep struct {
	Run  string
	With map[string]string
}

// releaseSteps returns the steps of a job in the release workflow.
func releaseSteps(t *testing.T, job string) []workflowStep {
	t.Helper()
	var workflow struct {
		Jobs map[string]struct{ Steps []workflowStep }
	}
	if err := yamlv4.Unmarshal([]byte(readPage(t, ".github/workflows/release.yml")), &workflow); err != nil || len(workflow.Jobs[job].Steps) == 0 {
		t.Fatalf("the job %s has no steps: %v", job, err)
	}
	return workflow.Jobs[job].Steps
}

func TestRelease_IsBuiltWithTheNewestGoThatCITests(t *testing.T) {
	t.Parallel()
	for _, step := range releaseSteps(t, "build") {
		if version := step.With["go-version"]; version != "" {
			if !strings.Contains(readPage(t, ".ci/run"), "newest_go=go"+version+".") || step.With["check-latest"] != "true" {
				t.Errorf("Go is set up with %v, want the newest patch release of newest_go in .ci/run", step.With)
			}
			if !strings.Contains(readPage(t, "Dockerfile"), "FROM golang:"+version+" ") {
				t.Errorf("the Dockerfile does not build with Go %s", version)
			}
			return
		}
	}
	t.Error("no step has a go-version; go-version-file would install the oldest patch release")
}

// fakeRegistries defines shell functions that replace the registries' clients. Each upload appends a line to the file "uploaded". The upload whose
// description contains $REFUSED fails. A stand-in for a tarball contains only its package.json.
const fakeRegistries = `
upload() { [[ $1 != *$REFUSED* ]] && echo "$1" >>uploaded; }
tar() { cat "$2"; }
node() { cut -d '"' -f 4; }
npm() {
	case $1 in
	view) grep -F -- "npm ${2%@*} " uploaded ;;
	publish) upload "npm $(node <"${!#}") ${*:2:$#-2}" ;;
	esac
}
docker() {
	case $3 in
	inspect) grep -Fx "image $4" uploaded ;;
	create) upload "alias $5" ;;
	*) upload "image $IMAGE" ;;
	esac
}
gh() {
	case $2 in
	view) grep -q draft uploaded && if grep -q public uploaded; then echo false; else echo true; fi ;;
	create) upload draft ;;
	upload) upload files ;;
	edit) upload public ;;
	esac
}
`

func TestRelease_CompletesAJobThatIsRunAgain(t *testing.T) {
	t.Parallel()
	const image = "ghcr.io/jetboxhq/jetbox"
	toNpm := func(tag string) string {
		return strings.ReplaceAll("npm @jetboxhq/linux-x64 F\nnpm @jetboxhq/win32-x64 F\nnpm jetbox F\n", "F", "--access public --tag "+tag)
	}
	for _, tt := range []struct{ job, version, refused, want string }{
		{"npm", "v0.1.0", "win32", toNpm("latest")},
		{"npm", "v0.1.0-rc.1", "npm jetbox", toNpm("next")},
		{"image", "v0.1.0", "alias", "image " + image + ":v0.1.0\nalias " + image + ":latest\n"},
		{"image", "v0.1.0-rc.1", "image", "image " + image + ":v0.1.0-rc.1\n"},
		{"github", "v0.1.0", "files", "draft\nfiles\npublic\n"},
	} {
		t.Run(tt.job+"/"+tt.version, func(t *testing.T) {
			t.Parallel()
			dir, steps := t.TempDir(), releaseSteps(t, tt.job)
			run := func(refused, script string) (string, error) {
				cmd := exec.CommandContext(t.Context(), "bash", "-ec", fakeRegistries+script)
				cmd.Dir, cmd.Env = dir, append(os.Environ(), "GITHUB_REPOSITORY=JetboxHQ/jetbox", "GITHUB_REF_NAME="+tt.version, "REFUSED="+refused)
				out, err := cmd.CombinedOutput()
				return string(out), err
			}
			if out, err := run("", `touch uploaded; mkdir -p dist/npm; for name in jetbox @jetboxhq/linux-x64 @jetboxhq/win32-x64; do
				echo "{\"name\": \"$name\"}" >"dist/npm/$(tr / - <<<"${name#@}")-${GITHUB_REF_NAME#v}.tgz"; done`); err != nil {
				t.Fatal(err, out)
			}
			publish := steps[len(steps)-1].Run
			if out, err := run(tt.refused, publish); err == nil {
				t.Fatalf("the job has succeeded although an upload was refused:\n%s", out)
			}
			if out, err := run("nothing", publish); err != nil {
				t.Fatalf("the second run has failed: %v\n%s", err, out)
			}
			if got, err := run("", "cat uploaded"); err != nil || got != tt.want {
				t.Errorf("uploaded\n%s\nwant\n%s(%v)", got, tt.want, err)
			}
			if out, err := run("nothing", publish); err != nil {
				t.Errorf("a run after a complete release has failed: %v\n%s", err, out)
			}
		})
	}
}
