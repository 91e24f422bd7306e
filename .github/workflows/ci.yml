# The merge gate, and the checks that it leaves out. The work is done by the scripts in .ci and by the Makefile.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  # If another workflow calls this one, `github.workflow` is its name. So a push to main does not cancel the weekly run.
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  # Incremental data would be most of the cache.
  CARGO_INCREMENTAL: 0

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # The tests compare with programs of Debian 12.
      image: rust:1.100-bookworm
      # They mount file systems, and create network namespaces.
      options: --privileged --init
    env:
      KVORUM_CACHE: /var/cache/kvorum
    steps:
      - uses: actions/checkout@v7
      - uses: actions/cache@v5
        with:
          path: |
            /var/cache/kvorum
            /usr/local/cargo/registry
          key: gate-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/prepare', '.ci/rocksdb') }}
          restore-keys: gate-
      - run: rustup component add clippy rustfmt
      # MinIO comes from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: .ci/run
      - run: make doc

  # What a newcomer runs: on another distribution, without root, etcd or cargo-nextest.
  quick-start:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        rust: ['1.100']
        include:
          # rustup gives a newcomer the newest Rust.
          - runner: ubuntu-24.04
            rust: stable
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/kvorum
            ~/.cargo/registry
          key: quick-start-${{ runner.arch }}-${{ matrix.rust }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/prepare', '.ci/rocksdb') }}
          restore-keys: quick-start-${{ runner.arch }}-${{ matrix.rust }}-
      # The runner's own `stable` can be weeks old.
      - run: rustup toolchain install ${{ matrix.rust }} --profile minimal --no-self-update
      - run: rustup default ${{ matrix.rust }}
      # It builds the server and runs it. With this flag, the server exits at once.
      - run: make run FLAGS=--version
      - run: make test

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: micromamba create --yes --prefix /opt/deny --override-channels --channel conda-forge cargo-deny
      - run: /opt/deny/bin/cargo-deny check
