# The commands that people type; `make help` lists them. The rules for each SDK, the tests, the packages and the
# documentation are in the included files. On Debian and Ubuntu, `make run` and `make test` install missing packages. On
# other systems, they print the command that does.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

# scripts/setup puts the servers that tests use into the cache, and Go if the system has none that is new enough.
CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/folkmoot
export PATH := $(CACHE)/bin:$(CACHE)/go/bin:$(HOME)/.cargo/bin:$(PATH)
# Downloads may need an HTTP proxy, but it can't reach the servers on this machine.
export no_proxy := localhost,127.0.0.1,127.0.0.0/8,0.0.0.0,::1$(shell hosts=$${no_proxy:-$${NO_PROXY:-}}; echo "$${hosts:+,$$hosts}")
export NO_PROXY := $(no_proxy)
export RUSTC_WRAPPER ?= $(abspath scripts/rustc-wrapper)
# A test must never reach the cluster of a developer's current context.
export FOLKMOOT_CONTEXTS_FILE := /dev/null

CARGO ?= cargo
PYTHON ?= python3
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
HOST = $(shell PATH='$(PATH)' rustc --print host-tuple 2>/dev/null)
TARGET := $(or $(CARGO_TARGET_DIR),target)
# make splits a path at each space, so a rule could delete a folder outside the clone.
ifneq ($(words x$(CURDIR)x x$(TARGET)x),2)
$(error the path of the clone or of CARGO_TARGET_DIR has a space, which make can't handle: move it)
endif
PIP_INSTALL := pip install --quiet --disable-pip-version-check

# RELEASE=1 selects the optimised build, for any target.
PROFILE := $(if $(filter 1,$(RELEASE)),release,dev)
BIN := $(TARGET)/$(PROFILE:dev=debug)
# The server that the tests use.
FOLKMOOT := $(or $(FOLKMOOT),$(BIN)/folkmoot)
CARGO_BUILD = $(CARGO) build --profile $(PROFILE) --locked

# All builds select the same packages, and then the targets in them. Cargo compiles a crate again for each set of
# features, and the features depend on the selected packages. Only the code generators are built separately.
ALL := --workspace $(addprefix --exclude folkmoot-,proto-gen bindgen)
# These two test tools need Linux.
ifneq ($(shell uname -s),Linux)
ALL += $(addprefix --exclude folkmoot-,chaos bench)
endif
# Arguments for the program that a target runs, such as `make run ARGS='--name m1'`.
ARGS ?=
MEMBERS ?= 3
# The suites to run. Only the command line sets these, because some systems have a NAME in the environment.
NAME :=
TIER :=

.PHONY: run cluster test test-all test-release test-nightly suite check lint fix bench clean help help-all setup build generators

##@ Folkmoot

run: build ### build, and run `folkmoot dev`: a member on 127.0.0.1:2379, its console and an agent (RELEASE=1 to optimise)
	$(BIN)/folkmoot dev $(ARGS)

cluster: build ### start three members on this machine (MEMBERS=5 for five)
	scripts/cluster $(BIN)/folkmoot $(MEMBERS)

# testing/suites.toml defines the suites, and the runner makes the targets that they need. TIMEOUT limits each suite, in
# seconds, and LANES is how many run at a time.
RUNNER = $(TARGET)/runner/bin/python testing/runner
LIST_FLAG = $(if $(filter-out 0,$(LIST)),--list)
RUN_SUITES = $(RUNNER) run $(TIMEOUT:%=--timeout %) $(LANES:%=--lanes %)

# Their setup comes first, so that one message lists all that is missing.
test: setup-test runner-env ### test the server, the SDKs for Rust, Python, Node and Go, and the main examples
	@$(RUN_SUITES) --names '$(NAME)' --tier 1

test-all: setup-test-all runner-env ### also test the JVM, Ruby, the console, operations and chaos, and run the lints
	@$(RUN_SUITES) --names '$(NAME)' --tier 1 2

test-release: runner-env ### say whether this commit can be released; takes hours, needs root, and resumes
	@$(RUNNER) release --names '$(NAME)' $(LIST_FLAG) $(LANES:%=--lanes %) $(ARGS)

test-nightly: runner-env ### list the long suites, or run some with a fresh seed: make test-nightly NAME=backups
	@$(RUNNER) nightly --names '$(NAME)' $(LIST_FLAG) $(LANES:%=--lanes %) $(ARGS)

suite: runner-env ### list the test suites, or run some: make suite NAME=chaos ROUNDS=5
	@$(RUN_SUITES) --names '$(NAME)' --tier $(TIER) $(LIST_FLAG)

check: setup-test console ### run only the tests that are closest to your change
	scripts/check

lint: runner-env ### check formatting, lints, generated code, links and dependencies
	@$(RUN_SUITES) --names lint

fix: tools/console/web/node_modules/.ready generators python-sync setup-go ### format, apply lint fixes and generate code
	scripts/version --write
	$(PROTO_GEN)
	$(CARGO) clippy $(ALL) --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	gofmt -w sdk-go examples
	cp testkit/member.sh sdk-go/folkmoottest/
	$(IN_CONSOLE) npm run --silent format

bench: runner-env ### compare Folkmoot with etcd, ZooKeeper, Consul and Redis, and write the results to docs/
	@$(RUN_SUITES) --names bench
	@ARGS= $(RUN_SUITES) --names bench.peers

clean: ## delete all that cargo has built
	$(CARGO) clean
	@# The rules of these files also install a newer Node into the target directory.
	rm -f {tools/console/web,sdk-node,docs/site}/node_modules/.ready

# A comment with three number signs describes a command that people type, and one with two describes another target.
help:
	@awk -F ':.* ### ' 'NF > 1 && /^[a-z]/ { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@printf '  make %-14s %s\n' help-all 'list all commands: also those that build SDKs, packages and the site'

help-all:
	@awk -F ':.* ###? ' '/^##@/ { print "\n" substr($$0, 5) } NF > 1 && /^[a-z]/ { printf "  make %-20s %s\n", $$1, $$2 }' \
		$(MAKEFILE_LIST)

setup:
	@scripts/setup build

# Installs one of the groups of programs that scripts/setup knows, such as `make setup-test` or `make setup-jvm`.
setup-%:
	@scripts/setup $*

# ROCKSDB=no needs no C++ compiler, and makes the B-tree the default engine. A release build selects only the server, so
# that it gets none of the features that the tests enable.
build: setup console ## build the server and its command line
	@test -x $(BIN)/folkmoot || echo 'building folkmoot for the first time; README.md says how long that takes'
ifeq ($(ROCKSDB),no)
	$(CARGO_BUILD) -p folkmoot --no-default-features --features s3
else ifeq ($(PROFILE),release)
	$(CARGO_BUILD) -p folkmoot
else
	$(CARGO_BUILD) $(ALL) --bin folkmoot
endif

# Clippy checks the generators while they are compiled.
generators: setup
	RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings \
		$(CARGO) build --locked -p folkmoot-proto-gen -p folkmoot-bindgen
PROTO_GEN := CARGO_MANIFEST_DIR=$(abspath proto/gen) $(TARGET)/debug/folkmoot-proto-gen
BINDGEN := $(TARGET)/debug/folkmoot-bindgen

# A file comes after the files whose variables it uses in prerequisites.
include sdk-rust/sdk.mk sdk-python/sdk.mk sdk-node/sdk.mk bindings/ffi/ffi.mk sdk-jvm/sdk.mk sdk-ruby/sdk.mk
include sdk-go/sdk.mk tools/console/console.mk examples/examples.mk scripts/packages.mk testkit/testkit.mk
include testing/testing.mk docs/docs.mk
