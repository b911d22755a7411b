# The search for insecure code in .ci/run. It leaves out the code that runs only in tests.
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
