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
    # Has git, C and C++ compilers, rustup, Node.js, a JDK, conda and Chromium. The job is not root.
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        # The compatibility tests build and read the releases from history.
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      # The tests get Valkey and other programs with it.
      - name: Install micromamba
        run: |
          "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/tools" --override-channels --channel conda-forge micromamba
          sudo install "$RUNNER_TEMP/tools/bin/micromamba" /usr/local/bin
      # The release and the components that rust-toolchain.toml names.
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      # Ubuntu keeps unprivileged users from the namespaces that tests run nodes in.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run
