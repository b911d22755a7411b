# Run make without arguments for a list of targets.
.DEFAULT_GOAL := help
.PHONY: help demo up services compare test nemesis nemesis-nightly controls surface lint fmt bench picture build record release image images

# With -trimpath, Go's build cache does not depend on the directory of the checkout. The builds that tests start inherit the flag.
export GOFLAGS := $(shell go env GOFLAGS) -trimpath

help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: build ## kill processes under load, and show that no message is lost or duplicated
	bin/jetbox demo

up: build ## run everything in one process, with its data in ./jetbox-data
	bin/jetbox up

services: build ## run three example services, two of which subscribe to the events of the third
	examples/services/run

# $(call gotest,NAME) shows each package as it finishes, then what failed and what was skipped, and saves the results as NAME.json. It never
# reruns a failed test: an occasional duplicate or loss is exactly the kind of bug that these tests exist to catch.
# A higher GOGC saves CPU time at the cost of memory. GORACE disables the race detector's one-second sleep when a test binary exits.
RESULTS ?= bin/results
gotest = GOGC=300 GORACE=atexit_sleep_ms=0 go tool gotestsum --format pkgname-and-test-fails --jsonfile $(RESULTS)/$(1).json
# Test binaries link faster without debug information, which stack traces do not need. make lint runs go vet.
TESTFLAGS := -count=1 -vet=off -ldflags='-s -w'
# Linux can divide CPU time equally among sessions (autogroup scheduling), and each Postgres backend is a session. Without a session of its own,
# a test binary splits one share with the other test binaries, the linker and Chromium, and its tests can time out. With --pdeathsig, Ctrl-C
# still stops it. As root, the tests also drop CAP_SYS_NICE, because Chromium would raise its priority and starve the server under test.
OWN_SESSION := setsid --fork --wait setpriv --pdeathsig KILL $(if $(filter 0,$(shell id -u)),--bounding-set -sys_nice)
TESTFLAGS += $(shell $(OWN_SESSION) true 2>/dev/null && echo "-exec '$(OWN_SESSION)'")

# The tests spend much of their time waiting, so several packages and tests run concurrently, starting with the slowest packages.
# The tests of whole systems run one package at a time, because they would starve the others of CPU time.
INTEGRATION = $(shell go list ./integration/...)
SLOWEST = ./cmd/jetbox ./outbox ./inbox ./embedded ./migrations ./admin $(addprefix ./internal/admin/,dashboard endings api holdups) ./cmd/internal/demo
ALL = $(shell go list $(SLOWEST) ./... | grep -v -E '/integration(/|$$)')
# Packages with long property tests are not run with the race detector, because it would slow them down tenfold.
CORE = $(shell go list ./outbox ./inbox/... ./outbox/... ./internal/... | grep -v -E '/internal/(lab/|admin/|host/localenv|job/cron|job/wildcard|nats/streams|verdict|partitions)')
# The quick tests leave out the internal packages that need servers, because the tests of the public packages cover their features.
SLOW = $(shell go list -f '{{.ImportPath}} {{.TestImports}} {{.XTestImports}}' ./... | awk '$$1 ~ "/internal/" && /testenv/ { print $$1 }')
# test-rest leaves the packages in RACED to test-race. If RACED is empty, it still does not repeat what test-race-short has run.
RACED = $(CORE)
RACED_SHORT = $(if $(wildcard $(RESULTS)/race-short.json),$(CORE))
MODULES = $(patsubst %/go.mod,%,$(wildcard */go.mod */*/go.mod))

# $(call skipped,Test) lists the tests that the runs with -short skipped, fully or partly. $(call skipped,Package) lists their packages.
skipped = $(shell grep -h '"Action":"skip".*"Test"' $(RESULTS)/*-short.json | sed -E 's/.*"$(1)":"([^"]*).*/\1/; /^Test/s,/.*,,' | sort -u)

test: ## run the quick tests against real servers (two to four minutes on two cores)
	@$(call gotest,quick-short) --hide-summary=skipped --packages="$(filter-out $(SLOW),$(ALL))" -- $(TESTFLAGS) -short -timeout 15m -p 3 -parallel 4

.PHONY: test-slow test-rest test-skipped test-internal test-race test-race-short test-systems test-model test-postgres
test-slow: test-rest test-race test-systems test-model ## run all tests, with the race detector for the relay and the worker (30 to 50 minutes on two cores)

# test-skipped and test-internal take about the same time. They run concurrently, because neither keeps two cores busy by itself.
# Higher values of -p and -parallel waste CPU time: each test takes longer, and its relay and workers keep polling until it ends.
# On a slow machine, tests then time out.
test-rest: test
	@$(MAKE) --no-print-directory -j 2 test-skipped test-internal

test-skipped:
	@$(call gotest,rest) --packages="$(filter $(call skipped,Package),$(filter-out $(RACED),$(ALL)))" -- $(TESTFLAGS) -timeout 35m -p 2 -parallel 3 \
		-run "^($$(echo $(call skipped,Test) | tr ' ' '|'))$$"

test-internal:
	@$(call gotest,internal) --packages="$(filter $(SLOW),$(filter-out $(RACED) $(RACED_SHORT),$(ALL)))" -- $(TESTFLAGS) -timeout 35m -p 1 -parallel 2
	@for module in $(MODULES); do \
		$(call gotest,module-$$(echo $$module | tr / -)) --raw-command -- go -C $$module test -json $(TESTFLAGS) ./... || exit; \
	done

test-race:
	@$(call gotest,race) --packages="$(CORE)" -- $(TESTFLAGS) -timeout 35m -p 3 -parallel 3 -race

test-race-short:
	@$(call gotest,race-short) --hide-summary=skipped --packages="$(CORE)" -- $(TESTFLAGS) -short -timeout 15m -p 3 -parallel 3 -race

# The environment variable ONLY selects the tests of the next two targets, as go test -run does.
test-systems:
	@$(call gotest,systems) --packages="$(filter-out %/differential %/nemesis,$(INTEGRATION))" -- $(TESTFLAGS) -timeout 55m -p 1 -parallel 4 -run "$$ONLY"

test-model: # each test runs several scenarios concurrently
	@$(call gotest,model) --packages=./integration/differential -- $(TESTFLAGS) -timeout 35m -parallel 2 -run "$$ONLY"

test-postgres: # the tests whose results depend on the version of PostgreSQL, which is the first one in PATH
	@$(call gotest,postgres) --packages='./cmd/jetbox ./internal/admin/doctor' -- $(TESTFLAGS) -timeout 10m -p 1 -parallel 4 \
		-run '^TestManagedPostgres_|^TestPostgres_FindsEachMistake$$'

.PHONY: test-nemesis test-soak
test-nemesis: ## test each fault on its own, random faults, and injected bugs (about 20 minutes)
	@$(call gotest,nemesis) --format standard-verbose --packages=./integration/nemesis -- $(TESTFLAGS) -timeout 60m -race

test-soak: ## run the model test with 30 seeds, starting at SEED, and upgrade 60 times under a running application
	@$(call gotest,seeds) --packages=./integration/differential -- $(TESTFLAGS) -timeout 45m -run TestModel_HistoriesObeyTheRules -seed $(SEED) -seeds 30 -shrink 0
	@$(call gotest,upgrades) --packages=./integration -- $(TESTFLAGS) -count=10 -timeout 30m -run TestUpgrade_AbortsNoTransactionOfTheApplication

SEED ?= 1
SEEDS ?= 20
DURATION ?= 30s
PARALLEL ?= 2
FAILOVER ?=
UP ?= false
SUBSCRIBER ?= false

nemesis: ## inject random faults and check the outcome (SEED=n SEEDS=20 DURATION=30s PARALLEL=2 FAILOVER=sync UP=true SUBSCRIBER=true)
	go run ./integration/nemesis -seed $(SEED) -seeds $(SEEDS) -duration $(DURATION) -parallel $(PARALLEL) -failover "$(FAILOVER)" -up=$(UP) -subscriber=$(SUBSCRIBER)

nemesis-nightly: ## run the nemesis 300 times for a minute each
	go run ./integration/nemesis -seed $(SEED) -seeds 300 -duration 60s -parallel $(PARALLEL)

controls: ## inject known bugs, and check that the nemesis detects each of them
	go run ./integration/nemesis -controls all -seed $(SEED) -seeds $(SEEDS) -duration $(DURATION) -parallel $(PARALLEL)

surface: ## record additions to the public interface
	SURFACE=add go test -count=1 -run TestSurface ./cmd/jetbox

.PHONY: schema
schema: ## regenerate migrations/TABLES.md
	SCHEMA=write go test -count=1 -run TestSchemaPage ./migrations

lint: ## run go vet and golangci-lint
	go vet ./...
	golangci-lint run ./...

fmt: ## format the Go code
	gofumpt -w .

bench: ## run all Go benchmarks
	go test -run '^$$' -bench . ./...

compare: ## benchmark jetbox against River (about five minutes)
	cd compare && go run .

.PHONY: compare-node
compare-node: build ## benchmark the package for Node against pg-boss and graphile-worker (needs Node 22.18; about six minutes)
	cd packages/node && npm ci && npm run build
	cd compare/node && npm ci && JETBOX_BINARY=$(CURDIR)/bin/jetbox go run .

.PHONY: compare-python
compare-python: build ## benchmark the package for Python against Celery (needs the programs in compare/python/environment.yml)
	cd compare/python && JETBOX_BINARY=$(CURDIR)/bin/jetbox go run .

picture: ## regenerate docs/dashboard.png from sample data
	PICTURE=$(CURDIR)/docs/dashboard.png go test -count=1 -run TestPicture ./internal/admin/dashboard

build: ## build bin/jetbox
	CGO_ENABLED=0 go build -ldflags='-s -w' -o bin/jetbox ./cmd/jetbox

record: build ## record the interfaces and the schema of a release, for compatibility tests (VERSION=v0.1.0)
	deploy/record "$(VERSION)"

release: ## build archives for Linux, macOS and Windows, an SBOM and checksums in dist/
	deploy/release

.PHONY: rehearse
rehearse: ## record, build, install and run a release in a temporary clone, and publish nothing (VERSION=v0.1.0 PLATFORMS=linux/amd64)
	deploy/rehearse "$(VERSION)"

.PHONY: packages
packages: ## build the npm tarballs and the wheels in dist/ (VERSION=v0.1.0 PLATFORMS=linux/amd64; needs npm and Python 3.11)
	python3 packages/pack.py $(if $(VERSION),--version $(VERSION)) $(if $(PLATFORMS),--platforms $(PLATFORMS))

image: ## build the container image
	docker build -t jetbox .

images: release ## build and push the container image for amd64 and arm64 (IMAGE=name)
	docker buildx bake --file deploy/images.hcl --push
