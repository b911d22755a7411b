# Every target is one command that you could type yourself.
.DEFAULT_GOAL := help
.PHONY: help demo up services compare test nemesis nemesis-nightly controls surface lint fmt bench picture build record release image images

help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: build ## prove the promise: processes are killed, nothing is lost or doubled
	bin/jetbox demo

up: build ## run everything in one process, data in ./jetbox-data
	bin/jetbox up

services: build ## run three services, of which two subscribe to the events of the third
	examples/services/run

# GOTEST shows each package as it finishes, then what failed and what was skipped, with the reasons. It never reruns a failed
# test: an occasional duplicate or loss is exactly the kind of bug that these tests exist to catch.
GOTEST := go tool gotestsum --format pkgname-and-test-fails

# Tests mostly wait, so four packages run at once, and those that take longest begin.
test: ## run all quick tests, against real servers: about 9 minutes on two cores
	$(GOTEST) --packages="$$(go list ./outbox ./cmd/jetbox ./inbox ./... | grep -v -e '/integration$$' -e /nemesis -e /differential | tr '\n' ' ')" \
		-- -count=1 -timeout 30m -p 4
	cd deploy/check && go test -count=1 .
	cd examples && go test -count=1 ./...

.PHONY: test-slow
test-slow: ## run whole systems under load, and the core with the race detector: about 20 minutes
	$(GOTEST) --packages=./integration -- -count=1 -timeout 35m
	$(GOTEST) --packages=./integration/differential -- -count=1 -timeout 20m
	$(GOTEST) --packages="$$(go list ./inbox/... ./outbox/... ./internal/... | grep -v -e /internal/lab/ -e /internal/admin/ -e /internal/localenv | tr '\n' ' ')" -- -count=1 -timeout 35m -race

.PHONY: test-nemesis
test-nemesis: ## run each fault alone, some at random, and planted bugs: about 20 minutes
	go test -race -v -count=1 -timeout 60m ./integration/nemesis

SEED ?= 1
SEEDS ?= 20
DURATION ?= 30s
PARALLEL ?= 2
FAILOVER ?=
UP ?= false
SUBSCRIBER ?= false

nemesis: ## break everything on purpose and count what was lost (SEED=n SEEDS=20 DURATION=30s PARALLEL=2 FAILOVER=sync UP=true SUBSCRIBER=true)
	go run ./integration/nemesis -seed $(SEED) -seeds $(SEEDS) -duration $(DURATION) -parallel $(PARALLEL) -failover "$(FAILOVER)" -up=$(UP) -subscriber=$(SUBSCRIBER)

nemesis-nightly: ## 300 runs of a minute
	go run ./integration/nemesis -seed $(SEED) -seeds 300 -duration 60s -parallel $(PARALLEL)

controls: ## plant known bugs: the nemesis must see each
	go run ./integration/nemesis -controls all -seed $(SEED) -seeds $(SEEDS) -duration $(DURATION) -parallel $(PARALLEL)

surface: ## write down what programs of others may build on, before a release adds it
	SURFACE=add go test -count=1 -run TestSurface ./cmd/jetbox

lint: ## vet and lint
	go vet ./...
	golangci-lint run ./...

fmt: ## format
	gofumpt -w .

bench: ## run every benchmark
	go test -run '^$$' -bench . ./...

compare: ## measure jetbox and River side by side: about five minutes
	cd compare && go run .

picture: ## draw docs/dashboard.png, from a shop that is made up
	PICTURE=$(CURDIR)/docs/dashboard.png go test -count=1 -run TestPicture ./internal/admin/dashboard

build: ## build bin/jetbox
	CGO_ENABLED=0 go build -trimpath -ldflags='-s -w' -o bin/jetbox ./cmd/jetbox

record: build ## write down what the next release promises to later ones (VERSION=v0.1.0)
	deploy/record "$(VERSION)"

release: ## build dist: archives for Linux, macOS and Windows, an SBOM, checksums
	deploy/release

image: ## build the container image
	docker build -t jetbox .

images: release ## build the container image for amd64 and arm64, and push it as IMAGE=name
	docker buildx bake --file deploy/images.hcl --push
