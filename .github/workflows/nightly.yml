# Runs each nightly suite on a machine of its own, once a week. A run's summary has the new rows of testing/nightly.md,
# for a maintainer to commit. This workflow has not run on a hosted runner yet.
name: nightly

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suites:
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - id: list
        shell: bash
        run: |
          names=$(python3 testing/runner nightly --list | jq --raw-input . | jq --slurp --compact-output .)
          echo "names=$names" >> "$GITHUB_OUTPUT"

  nightly:
    needs: suites
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.suites.outputs.names) }}
    runs-on: ubuntu-24.04
    # The first build, and the longest time limit.
    timeout-minutes: 240
    env:
      SUITE: ${{ matrix.suite }}
    steps:
      # The test of upgrades builds an earlier commit.
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false, fetch-depth: 0 }
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      - id: rust
        run: |
          rustup update stable
          echo "version=$(rustc --version | cut -d ' ' -f 2)" >> "$GITHUB_OUTPUT"
      # The workflow `ci` saves this cache.
      - uses: actions/cache/restore@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            ~/.cache/folkmoot
            ~/.cache/go-build
          key: ci-${{ runner.arch }}-${{ steps.rust.outputs.version }}-${{ hashFiles('Cargo.lock') }}
          restore-keys: ci-${{ runner.arch }}-${{ steps.rust.outputs.version }}-
      # The setup leaves these packages to us, because they start services.
      - if: contains(fromJSON('["deploy", "kubernetes-links"]'), matrix.suite)
        run: sudo apt-get update && sudo apt-get install -y podman netavark aardvark-dns iptables containernetworking-plugins
      # Loop devices, namespaces and containers need root. A failed test keeps its evidence in TMPDIR, whose name is short
      # because it also holds sockets.
      - run: |
          mkdir -m 1777 /tmp/nightly
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" "CARGO_TARGET_DIR=$HOME/.cache/folkmoot/target" \
            TMPDIR=/tmp/nightly make test-nightly NAME="$SUITE"
      # An unchanged row is the result of an earlier run.
      - if: always()
        run: |
          if git diff --quiet testing/nightly.md; then echo "no result was recorded" >&2; exit 1; fi
          grep -F -e '| suite |' -e '|---' -e "| \`$SUITE\` |" testing/nightly.md >> "$GITHUB_STEP_SUMMARY"
      - if: failure()
        run: sudo tar --create --sparse --zstd --file evidence.tar.zst /tmp/nightly ~/.cache/folkmoot/target/nightly
      - if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: "nightly-${{ matrix.suite }}", path: evidence.tar.zst }
