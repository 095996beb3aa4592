# Builds the packages of the server and of the SDKs. It publishes nothing. This workflow has not run yet.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  server:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The binary needs the glibc that it was built with, so this is the oldest supported system. Buildah mounts.
    container: { image: "rust:1-bookworm", options: --privileged }
    # `make dist` runs only some tests, and does not need the tools whose absence is an error in CI.
    steps:
      - uses: actions/checkout@v5
      - run: env -u CI make dist release
      - run: gzip <target/package/folkmoot.debug >"target/server/folkmoot-$(dpkg --print-architecture).debug.gz"
      - uses: actions/upload-artifact@v4
        with: { name: "server-${{ matrix.runner }}", path: "target/server/folkmoot*" }
      - run: scripts/packages --out target/testkit-packages --binary target/package/folkmoot server
      - uses: actions/upload-artifact@v4
        with: { name: "testkit-${{ matrix.runner }}", path: target/testkit-packages }

  # Adds the chart, and one file of checksums for both architectures.
  server-packages:
    needs: server
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: { pattern: "server-*", merge-multiple: true, path: target/server }
      - run: scripts/release --out target/server chart sums
      - uses: actions/upload-artifact@v4
        with: { name: server, path: target/server }

  native:
    strategy:
      matrix:
        include:
          - { runner: macos-15, kinds: wheel addon native gem }
          - { runner: macos-15-intel, kinds: wheel addon native gem }
          # The SDKs for Python and Ruby wait on Unix descriptors.
          - { runner: windows-2025, kinds: addon native }
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with: { python-version: "3.13" }
      - run: rustup update stable
      - run: pip install maturin --constraint sdk-python/requirements-dev.txt
      - if: contains(matrix.kinds, 'gem')
        run: make bindings BINDINGS_FROM=debug
      - run: python scripts/packages --out target/packages ${{ matrix.kinds }}
      - uses: actions/upload-artifact@v4
        with: { name: "native-${{ matrix.runner }}", path: target/packages }

  # Adds the packages for Linux, and the jar with the libraries of all platforms.
  packages:
    needs: native
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: { pattern: "native-*", merge-multiple: true, path: target/packages }
      - run: rustup update stable
      - run: make packages
      - uses: actions/upload-artifact@v4
        with: { name: packages, path: "target/packages/*.*" }

  # The test fixtures use the memory engine, so this server needs no RocksDB.
  testkit-macos:
    strategy:
      matrix:
        runner: [macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
      - run: rustup update stable
      - run: cargo build --release --locked -p folkmoot --no-default-features
      - run: scripts/packages --out target/testkit-packages --binary target/release/folkmoot server
      - uses: actions/upload-artifact@v4
        with: { name: "testkit-${{ matrix.runner }}", path: target/testkit-packages }

  # Adds the packages for all platforms, among them the jar with all servers, and tests those for this machine.
  testkit:
    needs: [server, testkit-macos]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: { pattern: "testkit-*", merge-multiple: true, path: target/testkit-packages }
      - run: rustup update stable
      - run: make setup-test testkit-packages BINARY=
      - uses: actions/upload-artifact@v4
        with: { name: testkit, path: "target/testkit-packages/*.*" }
