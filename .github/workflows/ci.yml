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
    # The job is not root.
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        # The compatibility tests build and read the releases from history.
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: Swatinem/rust-cache@v2
      - run: .ci/run
        env:
          # The step above keeps this folder.
          CARGO_TARGET_DIR: ${{ github.workspace }}/target
