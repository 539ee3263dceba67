# Runs the groups of tests/stages.toml that CI leaves out, and checks the dependencies for advisories.
name: Weekly

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        # Each stage of the group release has a result of its own, and so has each other group.
        part: [kubernetes, container, cgroup-v2, cost, soak, simulate-all-slots, simulate-pairs, libraries, linearizable, simulate-all, defaults,
               upgrade-all, runbooks-all, clippy-all-features, glommio-runtime, rust-slow, polling, clients-accepted, dashboard, cluster-redis-py,
               requests-more, requests-planted, requests-release, sizes,
               released-clients, collections, pipelines, copy, scripts, examples-languages, node, glommio, sanitizers, endurance, ecosystem, platforms, speed]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        # The upgrade tests build the releases from history.
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # As root: some stages install packages, cut networks or run a kubelet.
      - run: sudo --preserve-env env "PATH=$PATH" HC_NO_SKIPS=1 ./test --long "$PART"
        env:
          PART: ${{ matrix.part }}

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: cargo fetch --locked
      - run: .ci/supply-chain --advisories
