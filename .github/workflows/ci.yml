# Runs the checks of a landing. Their list is in xtask/src/ci/steps.rs.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  landing:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade test builds the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache-dependency-path: compat/go/go.sum
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v5
        with:
          node-version: "20"
      - name: Allow the user namespaces in which tests cut links
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Install the pinned Rust toolchain
        run: rustup toolchain install
      - run: .ci/run
