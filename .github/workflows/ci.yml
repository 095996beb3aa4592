# Runs the suites of `make test-all` with .ci/run. This workflow has not run on a hosted runner yet.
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

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      - id: rust
        run: |
          rustup update stable
          echo "version=$(rustc --version | cut -d ' ' -f 2)" >> "$GITHUB_OUTPUT"
      # .ci/run keeps its working tree, the target directory and the newest etcd in the first folder.
      - id: cache
        uses: actions/cache/restore@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            ~/.cache/folkmoot
            ~/.cache/go-build
          key: ci-${{ runner.arch }}-${{ steps.rust.outputs.version }}-${{ hashFiles('Cargo.lock') }}
          restore-keys: ci-${{ runner.arch }}-${{ steps.rust.outputs.version }}-
      - id: setup
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" make setup-test-all
      # The tests of a full disk mount a tmpfs, which needs root. In CI they fail without it.
      - run: |
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
          sudo chown -R "$USER" ~/.cache/folkmoot ~/.cache/go-build
      # Only main saves the cache, which takes gigabytes. Pull requests restore it.
      - if: github.ref == 'refs/heads/main' && steps.cache.outputs.cache-hit != 'true'
        uses: actions/cache/save@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            ~/.cache/folkmoot
            ~/.cache/go-build
          key: ${{ steps.cache.outputs.cache-primary-key }}
