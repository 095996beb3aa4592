# Builds the packages of the SDKs for all platforms. It publishes nothing. This workflow has not run yet.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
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
