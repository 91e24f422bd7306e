# Tests a tag, builds its tarball, Debian package, image and chart, and attaches them to a draft release.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  versions:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
      - name: Check that the programs and the chart have the version of the tag
        run: |
          require() { grep --fixed-strings --line-regexp "$1" "$2" || { echo "$2 lacks the line: $1"; exit 1; }; }
          version="${GITHUB_REF_NAME#v}"
          require "version = \"$version\"" Cargo.toml
          require "version: $version" docker/helm/kvorum/Chart.yaml
          require "appVersion: $version" docker/helm/kvorum/Chart.yaml

  long-tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: make release-check

  tests:
    needs: [versions, long-tests]
    uses: ./.github/workflows/ci.yml

  packages:
    needs: tests
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # Debian 12 has the oldest glibc that the packages support.
    container: rust:1.100-bookworm
    env:
      KVORUM_GIT_SHA: ${{ github.sha }}
    steps:
      - uses: actions/checkout@v7
      - run: cargo install --locked cargo-deb
      - name: Build the packages
        shell: bash
        run: |
          mkdir release
          for format in tar deb; do
            package="$(.ci/package "$format")"
            cp "$package" release/
          done
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.runner }}
          path: release
          if-no-files-found: error

  image:
    needs: tests
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - name: Build the image
        shell: bash
        run: |
          version="${GITHUB_REF_NAME#v}"
          docker build --file docker/Dockerfile --build-arg KVORUM_GIT_SHA="$GITHUB_SHA" --build-arg KVORUM_PGO=on \
            --tag "kvorum:$version" .
          docker run --rm "kvorum:$version" --version
          mkdir release
          docker save "kvorum:$version" | gzip > "release/kvorum-$version-image-$(uname -m).tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.runner }}
          path: release
          if-no-files-found: error

  chart:
    needs: tests
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: azure/setup-helm@v5
      - run: helm package docker/helm/kvorum --destination release
      - uses: actions/upload-artifact@v7
        with:
          name: chart
          path: release
          if-no-files-found: error

  draft:
    needs: [packages, image, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - run: |
          sha256sum kvorum* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See docs/CHANGELOG.md." kvorum* SHA256SUMS
