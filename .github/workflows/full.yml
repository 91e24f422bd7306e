# The long tests that the merge gate leaves out, with one job for each part. The exception is the chart under a real kubelet: its
# node needs cgroup v1, which GitHub's runners do not have. It gets no job, which could only pretend to pass.
name: Full tests

on:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0
  KVORUM_CACHE: /var/cache/kvorum

jobs:
  gate:
    uses: ./.github/workflows/ci.yml

  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        shell: bash
        run: make test-parts | jq --raw-input --raw-output '"names=\(split(" ") - ["kubelet"])"' >> "$GITHUB_OUTPUT"

  full:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      PART: ${{ matrix.part }}
    container:
      image: rust:1.100-bookworm
      # The tests start a Docker engine in /tmp, which cannot be on the container's overlay file system.
      # Only the host's root cgroup can give controllers to the tests' cgroups. Members keep their data in /dev/shm.
      options: --privileged --init --volume /tmp --cgroupns host --shm-size 8g
    steps:
      # The upgrade tests build earlier releases from the history.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v5
        with:
          path: |
            /var/cache/kvorum/rocksdb-*
            /var/cache/kvorum/released
          key: full-${{ endsWith(matrix.part, 'upgrades') && matrix.part }}-${{ hashFiles('Cargo.lock', '.ci/released', '.ci/rocksdb') }}
          restore-keys: full-
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: echo '+memory +io' > /sys/fs/cgroup/cgroup.subtree_control
      - run: make test-full PART="$PART"
