# Builds a release from a tag, and publishes it once a maintainer approves. Started by hand, it builds and starts all
# binaries, and publishes nothing. docs/internals/releasing.md is the checklist. It has not run on a hosted runner yet.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

defaults:
  run:
    shell: bash

env:
  # The container of the job `server` has the same version.
  RUSTUP_TOOLCHAIN: 1.95.0
  # A runner's disk has no room for incremental builds.
  CARGO_INCREMENTAL: "0"

jobs:
  # A wrong tag fails here, and not after hours of compilation.
  check:
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      actions: read # the runs of CI, and the environments
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - run: scripts/publish check "$TAG"
        env:
          TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}
      - if: github.event_name == 'push'
        run: scripts/publish gate
        env:
          GH_TOKEN: ${{ github.token }}

  # Every job that publishes needs this one. It waits for a required reviewer of its environment.
  approval:
    if: github.event_name == 'push'
    needs: server
    runs-on: ubuntu-24.04
    environment: approval
    permissions: {}
    steps:
      - run: echo approved

  # ---- Build. No job for Linux waits for macOS or Windows. ----

  server:
    needs: check
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The image takes its C library from here. Buildah mounts.
    container: { image: "rust:1.95.0-bookworm", options: --privileged }
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      # `make dist` compares the binary with the newest etcd.
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with: { go-version-file: testing/differential/etcd/server/go.mod, cache: false }
      - run: make dist
      - run: make release
      - run: scripts/packages --out target/testkit-packages --binary target/package/folkmoot server
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: "server-${{ matrix.runner }}", path: "target/server/folkmoot*" }
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: "command-${{ matrix.runner }}", path: target/testkit-packages }

  # Builds the SDKs for Linux and the packages that have no platform, and runs the quick starts.
  linux:
    needs: server
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy --no-self-update
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { pattern: "command-*", merge-multiple: true, path: target/testkit-packages }
      - run: make packages testkit-packages BINARY=
      - run: cp -R target/testkit-packages/* target/packages
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: packages-linux, path: target/packages }

  # The job above cross-compiles most of its libraries.
  start-linux:
    needs: linux
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { name: packages-linux, path: files }
      - run: python3 testing/release/start.py files
      - name: Start the libraries for musl
        run: |
          docker run --rm --volume "$PWD:/src" --workdir /src python:3.13-alpine \
            sh -ec 'apk add nodejs && python testing/release/start.py files'

  # This server is for development and tests, and has no RocksDB.
  macos:
    needs: check
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with: { python-version: "3.13" }
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy --no-self-update
      - run: pip install maturin --constraint sdk-python/requirements-dev.txt
      - run: make build bindings ROCKSDB=no RELEASE=1
      - run: scripts/packages --out target/packages --binary target/release/folkmoot server wheel addon native gem
      - run: python testing/release/start.py target/packages
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: "packages-${{ matrix.runner }}", path: target/packages }

  # The server and the SDK for Ruby need Unix.
  windows:
    needs: check
    runs-on: windows-2025
    env:
      PYTHONUTF8: "1"
    # In Git's bash, the `link` of coreutils hides the linker.
    defaults:
      run:
        shell: pwsh
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with: { python-version: "3.13" }
      - run: rustup toolchain install $env:RUSTUP_TOOLCHAIN --profile minimal --no-self-update
      - run: pip install maturin --constraint sdk-python/requirements-dev.txt
      - run: python scripts/packages --out target/packages wheel addon native
      - run: python testing/release/start.py target/packages
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: packages-windows, path: target/packages }

  # ---- Publish the server. This needs no account outside GitHub. ----

  github:
    needs: approval
    runs-on: ubuntu-24.04
    permissions:
      contents: write # the release
      attestations: write # the provenance
      id-token: write # its signature
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { pattern: "server-*", merge-multiple: true, path: files }
      - run: cp deploy/install.sh files && scripts/release --out files sums
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with: { subject-path: "files/*" }
      - run: scripts/publish github files
        env:
          GH_TOKEN: ${{ github.token }}

  image:
    needs: approval
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write # the image
      attestations: write # the provenance
      id-token: write # its signature
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { pattern: "server-*", merge-multiple: true, path: files }
      - run: skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - run: scripts/publish image files
      - id: published
        run: |
          name=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/folkmoot
          digest=$(skopeo inspect --format '{{.Digest}}' "docker://$name:${GITHUB_REF_NAME#v}")
          printf 'name=%s\ndigest=%s\n' "$name" "$digest" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-name: ${{ steps.published.outputs.name }}
          subject-digest: ${{ steps.published.outputs.digest }}

  # The chart is useless without the image.
  chart:
    needs: image
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write # the chart
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - run: helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - run: scripts/publish chart

  # ---- Publish the packages. A registry that the variable PUBLISH_TO doesn't name is skipped with a notice. ----

  go:
    needs: [approval, linux]
    runs-on: ubuntu-24.04
    permissions:
      contents: write # the tag of the module
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - run: scripts/publish go
        env:
          GH_TOKEN: ${{ github.token }}

  crates:
    needs: [approval, linux]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: read
      id-token: write # trusted publishing
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      - id: login
        if: contains(vars.PUBLISH_TO, 'crates')
        uses: rust-lang/crates-io-auth-action@c6f97d42243bad5fab37ca0427f495c86d5b1a18 # v1.0.5
      - run: scripts/publish crates
        env:
          PUBLISH_TO: ${{ vars.PUBLISH_TO }}
          CARGO_REGISTRY_TOKEN: ${{ steps.login.outputs.token }}

  # PyPI and RubyGems have a file for each platform. They get those that were built, and a rerun adds the others.
  pypi:
    if: ${{ !cancelled() && needs.approval.result == 'success' && needs.start-linux.result == 'success' }}
    needs: [approval, start-linux, macos, windows]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: read
      id-token: write # trusted publishing
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { pattern: "packages-*", merge-multiple: true, path: files }
      - run: pipx install uv==0.12.21
      - run: scripts/publish pypi files
        env:
          PUBLISH_TO: ${{ vars.PUBLISH_TO }}

  rubygems:
    if: ${{ !cancelled() && needs.approval.result == 'success' && needs.start-linux.result == 'success' }}
    needs: [approval, start-linux, macos]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: read
      id-token: write # trusted publishing
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { pattern: "packages-*", merge-multiple: true, path: files }
      - if: contains(vars.PUBLISH_TO, 'rubygems')
        uses: rubygems/configure-rubygems-credentials@dc5a8d8553e6ee01fc26761a49e99e733d17954a # v2.1.0
      - run: scripts/publish rubygems files
        env:
          PUBLISH_TO: ${{ vars.PUBLISH_TO }}

  # A package on npm lists all platforms and a jar contains them. Neither can be replaced, so they wait for all.
  npm:
    needs: [approval, start-linux, macos, windows]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: read
      id-token: write # trusted publishing
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { pattern: "packages-*", merge-multiple: true, path: files }
      # Trusted publishing needs the npm that comes with this version.
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with: { node-version: 24, package-manager-cache: false }
      - run: scripts/publish npm files
        env:
          PUBLISH_TO: ${{ vars.PUBLISH_TO }}

  # Maven Central has no trusted publishing.
  maven:
    needs: [approval, start-linux, macos, windows]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    environment: release
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { pattern: "packages-*", merge-multiple: true, path: files }
      - run: scripts/publish maven files
        env:
          PUBLISH_TO: ${{ vars.PUBLISH_TO }}
          MAVEN_TOKEN: ${{ secrets.MAVEN_TOKEN }}
          MAVEN_SIGNING_KEY: ${{ secrets.MAVEN_SIGNING_KEY }}
