# Runs each long suite on a machine of its own, once a week, with a fresh seed. The suite `advisories` is among them.
# This workflow has not run on a hosted runner yet.
name: nightly

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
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
        run: python3 testing/runner jobs --long | sed 's/^/jobs=/' >>"$GITHUB_OUTPUT"

  nightly:
    name: ${{ matrix.name }}
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        include: ${{ fromJSON(needs.plan.outputs.jobs) }}
    runs-on: ubuntu-24.04
    # The first build, and the longest time limit.
    timeout-minutes: 330
    env:
      SUITE: ${{ matrix.suites }}
      # A failed test keeps its evidence here. The name is short because the folder also holds sockets.
      EVIDENCE: /tmp/nightly
    steps:
      # The test of upgrades builds an earlier commit.
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false, fetch-depth: 0 }
      - uses: ./.github/actions/prepare
      # The setup leaves these packages to us, because they start services.
      - if: contains(fromJSON('["deploy", "kubernetes.links"]'), matrix.name)
        run: sudo apt-get update && sudo apt-get install -y podman netavark aardvark-dns iptables containernetworking-plugins
      - run: mkdir -m 1777 "$EVIDENCE"
      - if: ${{ !matrix.root }}
        run: TMPDIR=$EVIDENCE make test-nightly NAME="$SUITE" ARGS=--exact
      - if: matrix.root
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" "TMPDIR=$EVIDENCE" make test-nightly NAME="$SUITE" ARGS=--exact
      - if: failure()
        run: sudo tar --create --sparse --zstd --file evidence.tar.zst "$EVIDENCE" target/nightly
      - if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: "nightly-${{ matrix.name }}", path: evidence.tar.zst }
