# Runs each step of .ci/run as a job of its own. The other workflows call this one.
name: checks

on:
  workflow_call:
    inputs:
      mode:
        description: empty for the checks of each change, or full
        type: string
        default: ""
      additional-steps:
        description: steps of .ci/run that run only if they are named, separated by spaces
        type: string
        default: ""

permissions:
  contents: read

env:
  MODE: ${{ inputs.mode }}

jobs:
  plan:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - id: list
        run: |
          names=$(.ci/run ${MODE:+"$MODE"} --list)
          echo "steps=$(jq -cn --arg names "$names $ADDITIONAL" '[$names | scan("[a-z]+")]')" >>"$GITHUB_OUTPUT"
        env:
          ADDITIONAL: ${{ inputs.additional-steps }}

  step:
    name: ${{ matrix.step }}
    needs: plan
    runs-on: ubuntu-latest
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.plan.outputs.steps) }}
    container: # Debian, in which .ci/run may install what it needs
      image: golang:1.26 # the Go version in go.mod; the step "newest" downloads the newest Go itself
      options: --shm-size=1g # for Chromium and Postgres
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # tests build the earlier releases
          persist-credentials: false
      # The checkout belongs to the runner's user, and git refuses to read another user's repository.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
          generate-run-shell: false
          post-cleanup: none
      - name: cache the Python environments
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: ~/.cache/jetbox-ci
          key: python-${{ hashFiles('packages/python/environment*.yml') }}
      - name: cache the downloads and builds of this step
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            /go/bin
            /go/pkg/mod/cache/download
            ~/.cache/go-build
            ~/.cache/golangci-lint
            ~/.cache/jetbox
            ~/.npm
          key: ${{ matrix.step }}-${{ hashFiles('**/go.sum', '**/package-lock.json', '.ci/*', 'integration/released/releases') }}
      - run: .ci/run ${MODE:+"$MODE"} "$STEP"
        shell: bash
        env:
          STEP: ${{ matrix.step }}

  image:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: make image && docker run --rm jetbox version
