# The commands that people type; `make help` lists them. The rules for each SDK, the tests, the packages and the
# documentation are in the included files. On Debian and Ubuntu, `make run` and `make test` install missing packages. On
# other systems, install a C++17 compiler, make, libclang (for bindgen) and Rust 1.90 or newer first.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

# scripts/setup installs Go into the cache if the system has none that is new enough.
export PATH := $(HOME)/.cargo/bin:$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/folkmoot/go/bin:$(PATH)
export RUSTC_WRAPPER ?= $(abspath scripts/rustc-wrapper)
# A test must never reach the cluster of a developer's current context.
export FOLKMOOT_CONTEXTS_FILE := /dev/null

CARGO ?= cargo
PYTHON ?= python3
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
HOST = $(shell PATH='$(PATH)' rustc --print host-tuple 2>/dev/null)
TARGET := $(or $(CARGO_TARGET_DIR),target)
FOLKMOOT := $(TARGET)/release/folkmoot

# All builds select the same packages, and then the targets in them. Cargo compiles a crate again for each set of
# features, and the features depend on the selected packages. Only the code generators are built separately.
ALL := --workspace $(addprefix --exclude folkmoot-,proto-gen bindgen)
# Arguments for the program that a target runs, such as `make run ARGS='--name m1'`.
ARGS ?=
# The running server for targets that need one.
ENDPOINT ?= 127.0.0.1:2379
MEMBERS ?= 3

.PHONY: run cluster check minimal-build test soak verify fix clean help help-all setup setup-test build lint generators

##@ Folkmoot

run: build ### start a member on 127.0.0.1:2379 with its console, and an agent (ROCKSDB=no needs no C++ compiler)
	$(FOLKMOOT) dev $(ARGS)

cluster: build ### start three members on this machine (MEMBERS=5 for five)
	scripts/cluster $(FOLKMOOT) $(MEMBERS)

check: setup-test ### test your change within minutes
	scripts/check

OLDEST_RUST := $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
minimal-build: ## build with the oldest supported Rust and without RocksDB, and run the tour (requires rustup)
	rustup toolchain install --profile minimal --no-self-update $(OLDEST_RUST)
	RUSTUP_TOOLCHAIN=$(OLDEST_RUST) CARGO_TARGET_DIR=$(TARGET)/minimal $(MAKE) build ROCKSDB=no
	$(PYTHON) testing/e2e/docs/tour.py $(TARGET)/minimal/release/folkmoot

# Each part is a target of an included file. PART_TIMEOUT limits each part, in seconds. The stages are: the builds; the
# tests that compute; the tests that wait for real deadlines; the console and others that do both; and chaos, which
# limits the time without a write. The simulator and the checks of Go have no real clock, and get the CPU time that the
# others leave. The long parts of a stage come first, so that its lanes end together.
PARTS ?= programs client-tools then clients \
	then idle:sim idle:go-lint idle:go-cross unit oracle quick-starts virtual-time doctests crash slips certificates \
	attacks-dose python-lint node-lint console-lint examples-lint \
	then operations-rest conformance go-conformance examples-test operations-founding python-test node-test deadlines \
	go-test software compat recipes jvm spring ruby \
	then console-test discovery-rest discovery-configuration operations-moves operations-backups stories-dose testkit tour \
	then chaos
# The soak also runs five members, and the scenarios, the examples and the console on etcd.
test: export ROUNDS = 2
test: export SIZES = 3
test: export STORES = embedded
test: export EXAMPLE_TESTS = not etcd
# More scenarios at a time would starve the other parts of CPU time.
test: export SCENARIO_JOBS = 4
test: setup-test ### run the gate: a short dose of most tests
	CLIENTS_READY=1 scripts/parts --lanes 4 --logs $(TARGET)/parts $(addprefix --timeout ,$(PART_TIMEOUT)) $(PARTS)

# testing/soak.md defines the parts, and records their results.
soak: setup-test tools ### run the oldest parts of the soak for an hour (ARGS names parts; see testing/soak.md)
	scripts/soak --logs $(TARGET)/soak $(ARGS)

verify: lint generators docs-check workflows-lint ### check lints, generated code, links and dependencies; changes no files
	$(PROTO_GEN) --check
	scripts/version
	scripts/clauses
	scripts/layers
	scripts/compatibility
	scripts/wording
	scripts/test_soak.py
	"$$(scripts/setup which-deny)" --locked check --hide-inclusion-graph bans licenses sources

fix: console/node_modules/.ready generators python-sync setup-go ### format, apply lint fixes and generate code
	scripts/version --write
	$(PROTO_GEN)
	$(CARGO) clippy --release $(ALL) --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	gofmt -w sdk-go examples
	cp testkit/member.sh sdk-go/folkmoottest/
	$(IN_CONSOLE) npm run --silent format

clean: ## delete all that cargo has built
	$(CARGO) clean

# A comment with three number signs describes a command that people type, and one with two describes another target.
help:
	@awk -F ':.* ### ' 'NF > 1 && /^[a-z]/ { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@printf '  make %-14s %s\n' help-all 'list all commands: for each SDK, test tool and package'

help-all:
	@awk -F ':.* ###? ' '/^##@/ { print "\n" substr($$0, 5) } NF > 1 && /^[a-z]/ { printf "  make %-20s %s\n", $$1, $$2 }' \
		$(MAKEFILE_LIST)

setup:
	@scripts/setup build

setup-test: setup
	@scripts/setup test

# ROCKSDB=no needs no C++ compiler, and makes the B-tree the default engine.
build: setup console ## build the server and its command line
ifeq ($(ROCKSDB),no)
	@test -x $(FOLKMOOT) || echo 'building folkmoot without RocksDB: about 7 minutes on two cores'
	$(CARGO) build --release --locked -p folkmoot --no-default-features --features s3
else
	@test -x $(FOLKMOOT) || echo 'building folkmoot and RocksDB: about 15 minutes on two cores, seconds for later builds'
	$(CARGO) build --release --locked $(ALL) --bin folkmoot
endif

lint: console ## check the format of the Rust code, and run clippy
	$(CARGO) fmt --all --check
	$(CARGO) clippy --release --locked $(ALL) --all-targets -- -D warnings

# The generators run for a second, and would take minutes to optimise. Clippy checks them while they are compiled.
generators:
	CARGO_PROFILE_DEV_DEBUG=false RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings \
		$(CARGO) build --locked -p folkmoot-proto-gen -p folkmoot-bindgen
PROTO_GEN := CARGO_MANIFEST_DIR=$(abspath proto/gen) $(TARGET)/debug/folkmoot-proto-gen
BINDGEN := $(TARGET)/debug/folkmoot-bindgen

# A file comes after the files whose variables it uses in prerequisites.
include sdk-rust/sdk.mk sdk-python/sdk.mk sdk-node/sdk.mk crates/ffi/ffi.mk sdk-jvm/sdk.mk sdk-ruby/sdk.mk
include sdk-go/sdk.mk console/console.mk examples/examples.mk scripts/packages.mk testkit/testkit.mk
include testing/testing.mk docs/docs.mk
