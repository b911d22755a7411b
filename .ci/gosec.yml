# Configuration for the security scan in .ci/run. Code that runs only in tests is excluded.
version: "2"
run:
  tests: false
linters:
  default: none
  enable:
    - gosec
  settings:
    gosec:
      severity: high
      confidence: high
  exclusions:
    paths:
      - integration/
      - internal/lab/failover/
      - internal/lab/testenv/
