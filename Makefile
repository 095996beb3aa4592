# Commands for developers. On Debian and Ubuntu, `make run` and `make test` install missing packages. On other systems,
# install a C++17 compiler, make, libclang (for bindgen) and Rust 1.88 or newer first.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

export PATH := $(HOME)/.cargo/bin:$(PATH)

CARGO ?= cargo
TARGET := $(or $(CARGO_TARGET_DIR),target)
FOLKMOOT := $(TARGET)/release/folkmoot
# The release binary of `make dist`.
DIST := $(TARGET)/package/folkmoot
ORACLE := $(TARGET)/release/folkmoot-oracle
BENCH := $(TARGET)/release/folkmoot-bench
SIM := $(TARGET)/release/folkmoot-sim
CHAOS := $(TARGET)/release/folkmoot-chaos
CONFORMANCE := $(TARGET)/release/folkmoot-conformance
PARITY := $(TARGET)/release/folkmoot-parity

# All builds select the same packages, and then the targets in them. Cargo compiles a crate again for each set of
# features, and the features depend on the selected packages. Excluded are the code generator, and the Python SDK, which
# maturin builds.
ALL := --workspace --exclude folkmoot-proto-gen --exclude folkmoot-python

# Seeds of the comparison with etcd, and rounds of the crash test, in `make test`. For more: `make oracle SEEDS=10000`.
SEEDS ?= 300
# First seed of the random tests. It depends on the commit only.
START ?= $(shell printf '%d' 0x$$(git rev-parse --short=7 HEAD 2>/dev/null || echo 1))
CRASHES ?= 6
# Simulated clusters, and rounds of faults with real processes for each cluster size, in `make test`. For more:
# `make sim WORLDS=20000`, `make chaos ROUNDS=50`.
WORLDS ?= 200
ROUNDS ?= 20
SIZES ?= 3 5
# MINUTES limits the time of each simulation profile.
SIM_TIME = --start $(START) --jobs $$(nproc) $(if $(MINUTES),--minutes $(MINUTES))
MEMBERS ?= 3
PYTHON ?= python3
PYTHON_ENV := $(abspath $(TARGET))/python
IN_PYTHON_ENV := VIRTUAL_ENV=$(PYTHON_ENV) PATH=$(PYTHON_ENV)/bin:$$PATH
# Builds for an explicit target, as the tool for Node always does. So both SDKs share their crates.
MATURIN = $(IN_PYTHON_ENV) CARGO_BUILD_TARGET=$$(rustc --print host-tuple) maturin
ENDPOINT ?= 127.0.0.1:2379
# Stores for `make conformance`, also folkmoot=PATH. ARGS is passed to the interpreter.
STORES ?= embedded etcd
# WRITE=--write updates docs/parity.md instead of comparing it.
WRITE ?=
# `make run ARGS='...'` passes these arguments to `folkmoot serve`.
ARGS ?=

.PHONY: help setup setup-test build tools programs run cluster check test soak dist unit sdk python python-wheel \
	python-bench python-dev clients node node-dev node-package oracle crash compat software tour sim mutants chaos quick-starts \
	conformance examples examples-dev attacks fuzz sim-dose oracle-dose lint verify fix bench clean

help:
	@echo 'make run              build and start a single-member server on 127.0.0.1:2379'
	@echo 'make cluster          build and start three members on this machine (MEMBERS=5 for five)'
	@echo 'make check            test your change within minutes: lints, unit tests, short runs of other tests'
	@echo 'make test             run all tests'
	@echo 'make python           check and test the Python SDK'
	@echo 'make node             check and test the Node SDK'
	@echo 'make quick-starts     run the quick starts of the SDK READMEs with the packages that users install'
	@echo 'make conformance      run the same scenarios in every SDK, against Folkmoot and etcd'
	@echo 'make examples         test the three example systems, against Folkmoot and etcd'
	@echo 'make example-gateway  run an example and print its steps (also example-config-watch, example-leader-election)'
	@echo 'make sim              simulate clusters under faults (WORLDS=1000 for a thousand)'
	@echo 'make mutants          restore known bugs one by one, and check that the simulator detects each'
	@echo 'make chaos            run three and five real members under faults, ROUNDS=20 rounds each'
	@echo 'make software         run unchanged software of others, such as Patroni, against three members'
	@echo 'make attacks          send requests of hostile clients, and measure how long other clients wait'
	@echo 'make fuzz             run each fuzz target for FUZZ_SECONDS=60 (ARGS=txn for one target)'
	@echo 'make soak             run the random tests for hours'
	@echo 'make bench            compare the speed of Folkmoot and etcd on this machine'
	@echo 'make verify           check format, lints, generated code and dependencies; changes no files'
	@echo 'make fix              format, apply lint fixes and generate code'
	@echo 'make dist             build and test the release binary'

setup:
	@scripts/setup build

setup-test: setup
	@scripts/setup test

# The server and its command line.
build: setup
	@test -x $(FOLKMOOT) || echo 'building folkmoot and RocksDB: about 15 minutes on two cores, seconds for later builds'
	$(CARGO) build --release --locked $(ALL) --bin folkmoot

run: build
	$(FOLKMOOT) serve $(if $(ETCD_LOG_FORMAT)$(FOLKMOOT_LOG_FORMAT),,--log-format console) $(ARGS)

cluster: build
	scripts/cluster $(FOLKMOOT) $(MEMBERS)

# All binaries, including those for tests.
tools: setup
	$(CARGO) build --release --locked $(ALL)

programs: tools
	$(CARGO) test --release --locked $(ALL) --tests --no-run

# All tests. Each part is a target. Parts with a "!" run alone: builds, and chaos, which limits the time without a
# successful write.
PARTS ?= programs! clients! conformance unit sdk python node examples software compat sim quick-starts oracle crash tour chaos!
# The limits keep the whole run short on slow machines.
test: export MINUTES = 2
test: export ROUNDS = 2
test: setup-test
	CLIENTS_READY=1 scripts/parts --lanes 3 --logs $(TARGET)/parts $(PARTS)

# Builds the Python and Node SDKs once. With CLIENTS_READY, the parts do not build them again, because they run in
# parallel.
clients:
	$(MAKE) --no-print-directory python-dev node-dev CLIENTS_READY=

# Tests the changes since the last commit, or that commit if there are none.
check: setup-test
	scripts/check

# The release binary, with link-time optimisation. It keeps the names of functions for profiles; line tables are in a
# separate file.
dist: setup-test
	$(CARGO) build --profile dist --locked $(ALL) --bin folkmoot
	mkdir -p $(dir $(DIST))
	objcopy --only-keep-debug $(TARGET)/dist/folkmoot $(DIST).debug
	objcopy --strip-debug --add-gnu-debuglink=$(DIST).debug $(TARGET)/dist/folkmoot $(DIST)
	$(MAKE) --no-print-directory oracle crash tour FOLKMOOT=$(DIST)
	@ls -lh $(DIST) $(DIST).debug

# Long runs that find rare failures.
soak: setup-test tools
	$(MAKE) --no-print-directory sim WORLDS=20000
	$(MAKE) --no-print-directory oracle SEEDS=10000
	$(MAKE) --no-print-directory crash CRASHES=100
	$(MAKE) --no-print-directory chaos ROUNDS=50
	$(MAKE) --no-print-directory fuzz FUZZ_SECONDS=300
	$(MAKE) --no-print-directory software SOFTWARE='apiserver kubernetes'
	if command -v go >/dev/null; then $(MAKE) --no-print-directory attacks; \
	else echo 'Go is not installed: the attacks are skipped'; fi

# Names of the integration tests.
TESTS := $(sort $(basename $(notdir $(wildcard */tests/*.rs conformance/*/tests/*.rs testing/*/tests/*.rs) \
	$(patsubst %/main.rs,%,$(wildcard */tests/*/main.rs)))))
SDK_TESTS := client bridge

# All Rust tests, except those that need both Folkmoot and etcd.
unit: tools
	$(CARGO) test --release --locked $(ALL) --no-fail-fast --lib --bins \
		$(patsubst %,--test %,$(filter-out $(SDK_TESTS),$(TESTS)))
	$(CARGO) test --release --locked $(ALL) --no-fail-fast --doc

# Tests of the Rust SDK, and of the bridge below the other SDKs, against Folkmoot and etcd. They mostly wait for leases
# and connections, so eight run in parallel.
sdk: tools
	FOLKMOOT_BINARY=$(abspath $(FOLKMOOT)) RUST_TEST_THREADS=8 $(CARGO) test --release --locked $(ALL) --no-fail-fast \
		$(patsubst %,--test %,$(SDK_TESTS))

# Virtual environment for the Python tools, in the target directory.
$(PYTHON_ENV)/ready: sdk-python/requirements-dev.txt
	test -x $(PYTHON_ENV)/bin/python || $(PYTHON) -m venv $(PYTHON_ENV)
	$(PYTHON_ENV)/bin/pip install --quiet --disable-pip-version-check -r $<
	touch $@

# Installs the Python SDK in place.
python-dev: $(PYTHON_ENV)/ready
	$(if $(CLIENTS_READY),@:,cd sdk-python && $(MATURIN) develop --quiet --release --locked)

# Types, lints and tests of the Python SDK, against Folkmoot and etcd.
python: tools python-dev
	cd sdk-python && $(IN_PYTHON_ENV) ruff format --check --quiet . && $(IN_PYTHON_ENV) ruff check --quiet .
	cd sdk-python && $(IN_PYTHON_ENV) mypy && $(IN_PYTHON_ENV) pyright
	cd sdk-python && FOLKMOOT_BINARY=$(abspath $(FOLKMOOT)) $(IN_PYTHON_ENV) python -X faulthandler -m pytest -q

# The wheel for users. PROFILE=release compiles faster, and the tests use it.
PROFILE ?= client
python-wheel: $(PYTHON_ENV)/ready
	cd sdk-python && $(MATURIN) build --profile $(PROFILE) --locked --out $(abspath $(TARGET))/wheels

# If the installed Node is too old for the tools, a newer one from npm is used.
NODE_ENV_DIR := $(abspath $(TARGET))/node
IN_NODE := PATH=$(NODE_ENV_DIR)/node_modules/.bin:$$PATH

sdk-node/node_modules/.ready: sdk-node/package-lock.json
	scripts/setup node $(NODE_ENV_DIR)
	cd sdk-node && $(IN_NODE) npm ci --no-audit --no-fund --loglevel=error
	touch $@

# Builds the Node SDK in place.
node-dev: sdk-node/node_modules/.ready
	$(if $(CLIENTS_READY),@:,cd sdk-node && $(IN_NODE) npm run --silent build:native -- --release -- --locked)
	$(if $(CLIENTS_READY),@:,cd sdk-node && $(IN_NODE) npm run --silent build:ts)

# Types, lints and tests of the Node SDK, against Folkmoot and etcd.
node: tools node-dev
	git diff --exit-code -- sdk-node/native.d.cts
	cd sdk-node && $(IN_NODE) npm run --silent lint
	cd sdk-node && FOLKMOOT_BINARY=$(abspath $(FOLKMOOT)) $(IN_NODE) npm test --silent

# The npm package for users.
node-package: sdk-node/node_modules/.ready
	cd sdk-node && $(IN_NODE) npm run --silent build:native -- --profile $(PROFILE) -- --locked
	cd sdk-node && $(IN_NODE) npm run --silent build:ts && npm pack --pack-destination $(abspath $(TARGET))

# The quick starts of the SDK READMEs, with the packages that users install. ARGS=--rust adds the one for Rust, which is
# compiled first.
quick-starts: PROFILE = release
quick-starts: build python-wheel node-dev
	cd sdk-node && $(IN_NODE) npm pack --silent --pack-destination $(abspath $(TARGET))
	$(IN_NODE) $(PYTHON) scripts/quick-starts $(ARGS) $(FOLKMOOT) $(TARGET)/wheels $(TARGET)

# Compares the puts per second with aetcd, against a running server: `make python-bench ENDPOINT=host:port`.
python-bench: $(PYTHON_ENV)/ready
	$(IN_PYTHON_ENV) pip install --quiet aetcd
	cd sdk-python && $(MATURIN) develop --quiet --profile client --locked
	cd sdk-python && $(IN_PYTHON_ENV) python bench/puts.py $(ENDPOINT)

# Runs every scenario in every language on every store. ABSENT lists the languages without an SDK. The check fails if
# another SDK is missing, or if one of these exists.
LANGUAGES ?= rust python node
ABSENT ?=
# Languages whose SDK does not run the scenarios yet.
UNPLAYED ?=
ACTOR_rust = $(TARGET)/release/folkmoot-conformance-rust
ACTOR_python = $(PYTHON_ENV)/bin/python sdk-python/conformance/actor.py
ACTOR_node = env PATH=$(NODE_ENV_DIR)/node_modules/.bin:$(PATH) node sdk-node/conformance/actor.mjs
conformance: setup-test tools $(patsubst %,%-dev,$(filter python node,$(LANGUAGES)))
	mkdir -p $(TARGET)/conformance
	rm -f $(TARGET)/conformance/*.json
	$(foreach language,$(LANGUAGES),$(foreach store,$(STORES),\
		$(CONFORMANCE) --adapter '$(language)=$(ACTOR_$(language))' --testd $(TARGET)/release/folkmoot-testd \
		--jobs 6 --store '$(store)' --report $(TARGET)/conformance/$(language)-$(firstword $(subst =, ,$(store))).json $(ARGS) &&)) true
	$(PARITY) check $(if $(ABSENT),--absent $(ABSENT)) $(if $(UNPLAYED),--unplayed $(UNPLAYED)) $(WRITE) $(foreach language,$(LANGUAGES),\
		$(foreach store,$(STORES),--report $(TARGET)/conformance/$(language)-$(firstword $(subst =, ,$(store))).json))

# The example systems use the SDKs of this working tree.
IN_EXAMPLES = cd examples && $(IN_PYTHON_ENV) PATH=$(PYTHON_ENV)/bin:$(NODE_ENV_DIR)/node_modules/.bin:$(PATH) \
	FOLKMOOT_BINARY=$(abspath $(FOLKMOOT)) EXAMPLES_BIN=$(abspath $(TARGET))/release
examples-dev: tools python-dev node-dev
	mkdir -p examples/node_modules
	ln -sfn ../../sdk-node examples/node_modules/folkmoot

# Tests all three, against Folkmoot and etcd.
examples: examples-dev
	cd examples && $(IN_PYTHON_ENV) ruff format --check --quiet . && $(IN_PYTHON_ENV) ruff check --quiet .
	cd examples && for folder in . */; do ls $$folder/*.py > /dev/null 2>&1 || continue; \
		MYPYPATH=.:../sdk-python/tests $(IN_PYTHON_ENV) mypy $$folder/*.py; done
	cd sdk-node && $(IN_NODE) node_modules/.bin/biome ci --config-path=. ../examples/package.json ../examples/*/*.mjs
	$(IN_EXAMPLES) python -m pytest -q

# Runs one of them and prints its steps: `make example-gateway`, `make example-config-watch ARGS='--store etcd'`,
# `make example-leader-election ARGS='--endpoints 127.0.0.1:2379'`.
example-%: examples-dev
	$(IN_EXAMPLES) python run $* $(ARGS)

# Compares Folkmoot with the newest etcd. A third of the seeds each have users, use the JSON gateway, or run against the
# packaged etcd.
oracle: setup-test tools
	$(ORACLE) diff --seeds $(SEEDS) --start $(START) --etcd "$$(scripts/setup which-etcd)" --folkmoot $(FOLKMOOT)
	$(foreach profile,auth gateway,$(ORACLE) diff --profile $(profile) --seeds $$(($(SEEDS) / 3)) --start $(START) \
		--etcd "$$(scripts/setup which-etcd)" --folkmoot $(FOLKMOOT) &&) true
	$(ORACLE) diff --seeds $$(($(SEEDS) / 3)) --start $(START) --etcd "$$(scripts/setup which-etcd packaged)" \
		--folkmoot $(FOLKMOOT)

oracle-dose: setup-test
	$(CARGO) build --release --locked $(ALL) --bin folkmoot --bin folkmoot-oracle
	$(ORACLE) diff --seeds 30 --start $(START) --etcd "$$(scripts/setup which-etcd)" --folkmoot $(FOLKMOOT)

crash: tools
	$(ORACLE) crash --rounds $(CRASHES) --folkmoot $(FOLKMOOT)

compat: tools
	tests/compat/with-server.sh $(FOLKMOOT)
	tests/compat/cluster.sh $(FOLKMOOT)

# Packages of the programs in tests/compat.
export COMPAT_CACHE ?= $(abspath $(TARGET))/compat
# The parts of Kubernetes take many minutes to compile, so only `make soak` runs them.
SOFTWARE ?= clientv3 jetcd etcd3gw apisix patroni
software: setup-test tools
	tests/compat/software.py $(addprefix --only ,$(SOFTWARE)) $(FOLKMOOT) serve

tour: tools
	python3 tests/tour.py $(FOLKMOOT)

sim: tools
	$(SIM) --seeds $(WORLDS) $(SIM_TIME)
	$(SIM) --seeds $$(($(WORLDS) / 4)) $(SIM_TIME) --profile hostile
	$(SIM) --seeds $$(($(WORLDS) / 4)) $(SIM_TIME) --profile leases
	$(SIM) --seeds $$(($(WORLDS) / 4)) $(SIM_TIME) --profile small
	$(SIM) --seeds $$(($(WORLDS) / 10)) $(SIM_TIME) --profile operators
	$(SIM) --seeds $$(($(WORLDS) / 10)) $(SIM_TIME) --profile users

sim-dose: setup
	$(CARGO) build --release --locked $(ALL) --bin folkmoot-sim
	$(SIM) --seeds 20 $(SIM_TIME)

# The other compiler flags need a separate target directory. RocksDB is not compiled for these tests.
mutants:
	RUSTFLAGS='--cfg mutant="any"' $(CARGO) test --release --locked --target-dir $(TARGET)/mutants \
		-p folkmoot-sim --test kept
	RUSTFLAGS='--cfg mutant="any"' $(CARGO) test --release --locked --target-dir $(TARGET)/mutants \
		-p folkmoot-core --lib -- --ignored with_the_bug
	RUSTFLAGS='--cfg mutant="any"' $(CARGO) run --release --locked --target-dir $(TARGET)/mutants \
		-p folkmoot-sim -- mutants --jobs $$(nproc)

chaos: tools
	$(foreach members,$(SIZES),\
		$(CHAOS) run --program folkmoot --binary $(FOLKMOOT) --members $(members) --rounds $(ROUNDS) --mutate &&) true

# Sends requests of careless and hostile clients, and measures how long other clients wait. Requires Go. ARGS selects
# attacks by name.
attacks: build
	cd tests/attacks && go run . $(abspath $(FOLKMOOT)) $(ARGS)

# Runs each fuzz target for FUZZ_SECONDS. ARGS selects targets by name; ARGS=--save updates the inputs that `make test`
# replays.
FUZZ_SECONDS ?= 60
fuzz: setup
	scripts/fuzz --seconds $(FUZZ_SECONDS) $(ARGS)

lint:
	$(CARGO) fmt --all --check
	$(CARGO) clippy --release --locked $(ALL) --all-targets -- -D warnings

verify: lint
	$(CARGO) clippy --release --locked -p folkmoot-python -- -D warnings
	$(CARGO) clippy --release --locked -p folkmoot-proto-gen -- -D warnings
	$(CARGO) run --release --locked -p folkmoot-proto-gen -- --check
	scripts/clauses
	scripts/compatibility
	scripts/wording
	@if command -v cargo-deny >/dev/null; then $(CARGO) deny --offline check bans licenses sources; \
	else echo 'cargo-deny is not installed: licences and sources are not checked'; fi

fix:
	$(CARGO) run --release -p folkmoot-proto-gen
	$(CARGO) clippy --release $(ALL) --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

bench: setup-test tools
	$(CARGO) build --profile dist --locked $(ALL) --bin folkmoot
	$(BENCH) compare --folkmoot $(TARGET)/dist/folkmoot --etcd "$$(scripts/setup which-etcd)" $(ARGS)

clean:
	$(CARGO) clean
