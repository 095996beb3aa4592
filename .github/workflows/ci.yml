# Runs the lints and all tests with .ci/run. This workflow has not run on a hosted runner yet.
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
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
      - id: rust
        run: |
          rustup update stable
          echo "version=$(rustc --version | cut -d ' ' -f 2)" >> "$GITHUB_OUTPUT"
      # .ci/run keeps its working tree, the target directory and the newest etcd in this folder.
      - id: cache
        uses: actions/cache/restore@v4
        with:
          path: ~/.cache/folkmoot
          key: ci-${{ runner.arch }}-${{ steps.rust.outputs.version }}-${{ hashFiles('Cargo.lock') }}
          restore-keys: ci-${{ runner.arch }}-${{ steps.rust.outputs.version }}-
      # The tests of a full disk mount a tmpfs, which needs root. In CI they fail without it.
      - run: |
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
          sudo chown -R "$USER" ~/.cache/folkmoot
      # Only main saves the cache, which takes gigabytes. Pull requests restore it.
      - if: github.ref == 'refs/heads/main' && steps.cache.outputs.cache-hit != 'true'
        uses: actions/cache/save@v4
        with:
          path: ~/.cache/folkmoot
          key: ${{ steps.cache.outputs.cache-primary-key }}
