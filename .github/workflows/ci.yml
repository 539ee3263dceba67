# Runs .ci/run, which is all that a change must pass.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  # Before a release.
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run:
    # Has Python, Go, Node.js, a JDK, Helm and Chrome.
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        # The compatibility tests build and read the releases from history.
        with:
          fetch-depth: 0
      # The release and the components that rust-toolchain.toml names.
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      # Ubuntu keeps unprivileged users from the namespaces that tests run nodes in.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run
