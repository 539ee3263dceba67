# Publishes a release when a tag such as v1.2.3 is pushed. Started by hand, it builds the packages
# and publishes nothing. The logic is in deploy/release/, which tests/deploy/release/run tests.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - run: deploy/release/notes "$GITHUB_REF_NAME"

  test:
    needs: version
    uses: ./.github/workflows/ci.yml

  # Runs the build scripts of dependencies, so it may neither push nor sign. It uses no cache.
  package:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # rust-toolchain.toml chooses the release of Rust.
    container: rust:1-bookworm
    timeout-minutes: 60
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - name: Install tools and the newest glibc
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends debhelper file g++ jq libc6-dev python3
          rustup toolchain install
          rustup component add llvm-tools
      - name: Build and package
        run: |
          binary=$(deploy/release/build "$ARCH")
          "$binary" --check-config
          deploy/release/package "$ARCH" "$binary" dist
      - name: Add the source of glibc, as its license asks
        if: matrix.arch == 'amd64'
        working-directory: dist
        run: |
          apt-get download glibc-source
          mv glibc-source_*.deb glibc-source.deb
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: dist-${{ matrix.arch }}
          path: dist
          if-no-files-found: error

  publish:
    if: github.event_name == 'push'
    needs: [test, package]
    # Has buildah, conda, gh and jq.
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    concurrency: publish-${{ github.ref }}
    permissions:
      contents: write # the release
      packages: write # the image and the chart
      id-token: write # signatures without a key
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - name: Install tools
        run: |
          "$CONDA/bin/conda" create --yes --prefix "$RUNNER_TEMP/tools" --override-channels --channel conda-forge \
            --file deploy/release/tools.txt
          echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
      - name: Publish the image and the chart
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          crane auth login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          deploy/release/publish ghcr.io dist
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          deploy/release/notes "$GITHUB_REF_NAME" >"$RUNNER_TEMP/notes.md"
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$PRERELEASE" --notes-file "$RUNNER_TEMP/notes.md" dist/*
