# Runs the suites of `make test-all`, like .ci/run, but in parallel jobs. It has not run on a hosted runner yet.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

env:
  # Warnings are errors, and each new Rust has new ones. All workflows have the same version.
  RUSTUP_TOOLCHAIN: 1.95.0

jobs:
  plan:
    runs-on: ubuntu-24.04
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - id: list
        run: python3 testing/runner jobs | sed 's/^/jobs=/' >>"$GITHUB_OUTPUT"

  test:
    name: ${{ matrix.name }}
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        include: ${{ fromJSON(needs.plan.outputs.jobs) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      SUITES: ${{ matrix.suites }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - id: prepare
        uses: ./.github/actions/prepare
      - if: ${{ !matrix.root }}
        run: make suite NAME="$SUITES" TIMEOUT=1800
      # These mount a tmpfs, or give a file away.
      - if: matrix.root
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" make suite NAME="$SUITES" TIMEOUT=1800
      # Only one job on main saves the caches, which take gigabytes.
      - if: github.ref == 'refs/heads/main' && matrix.name == 'tier-2-wait' && steps.prepare.outputs.cache-key
        uses: actions/cache/save@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            ~/.cache/folkmoot
            ~/.cache/go-build
            target/debug/.fingerprint
            target/debug/build
            target/debug/deps/*.rlib
            target/debug/deps/*.rmeta
            target/debug/deps/*.so
          key: ${{ steps.prepare.outputs.cache-key }}

  # ---- These may fail. Remove `continue-on-error` from a system once it has passed. ----

  newest-rust:
    continue-on-error: true
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      RUSTUP_TOOLCHAIN: stable
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: ./.github/actions/prepare
      - run: make suite NAME=lint.rust

  # Outside Debian and Ubuntu, `make run` only names the missing packages. These are those of the guide.
  macos:
    continue-on-error: true
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      - run: testing/setup/first_run.sh

  fedora:
    continue-on-error: true
    runs-on: ubuntu-24.04
    container: fedora:43
    timeout-minutes: 90
    steps:
      - run: dnf install --assumeyes git make rustup
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - run: rustup-init -y --profile minimal --default-toolchain "$RUSTUP_TOOLCHAIN"
      - run: testing/setup/first_run.sh
