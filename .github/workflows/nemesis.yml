name: nemesis

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  search:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: golang:1.26
      options: --shm-size=1g
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends postgresql libfaketime
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make test-nemesis
      - name: run the model test with 30 new seeds
        if: ${{ !cancelled() }}
        run: go test -timeout 45m ./integration/differential -run TestModel_HistoriesObeyTheRules -seed "${GITHUB_RUN_NUMBER}00" -seeds 30 -shrink 0
      - name: upgrade 60 times while an application is running
        if: ${{ !cancelled() }}
        run: go test -count 10 ./integration -run TestUpgrade_AbortsNoTransactionOfTheApplication
