# Rules for the binary and the packages that users install. The Makefile at the root includes this file.

.PHONY: dist install image deb release quick-starts packages packages-aarch64 setup-etcd setup-dist setup-packages \
	dist-binary reproducible workflows-lint release-test release-rehearsal ci-rehearsal
.PHONY: cli-packages installs setup-zig check-macos check-windows

##@ Packages

# The release binary of `make dist`.
DIST := $(TARGET)/package/folkmoot
# The release binary does not need the features that these SDKs enable.
DIST_PACKAGES := $(ALL) $(addprefix --exclude folkmoot-,python ffi)
# yes trains a new profile, and no uses none. A path names the profile of an earlier build.
PGO ?= yes
PGO_FLAGS = $(if $(filter yes,$(PGO)),--train-with $(BENCH),$(if $(filter no,$(PGO)),,--profile '$(PGO)'))
# $(call build_dist,PATH)
build_dist = CARGO='$(CARGO)' scripts/dist $(PGO_FLAGS) --out $1 -- $(DIST_PACKAGES)
# The profile of cargo for the packages of the SDKs. PROFILE=release compiles faster, and the tests use it.
PROFILE ?= client
# Packages for this machine.
LOCAL_PACKAGES = $(abspath $(TARGET))/$(if $(filter client,$(PROFILE)),local,test)-packages

# The jobs of a release install only what they use: `setup-test` needs tools that their machines lack.
setup-etcd:
	@scripts/setup etcd

setup-dist: setup setup-etcd console/node_modules/.ready
	@scripts/setup buildah

# The quick starts also run against etcd.
setup-packages: setup setup-zig setup-ruby setup-go console/node_modules/.ready sdk-node/node_modules/.ready
	@scripts/setup jvm
	@scripts/setup packaged-etcd

# The compiler and linker for other platforms.
setup-zig:
	@scripts/setup python
	$(MAKE) $(PYTHON_ENV)/ready
	$(IN_PYTHON_ENV) pip install --quiet --disable-pip-version-check cargo-zigbuild==0.24.1 ziglang==0.16.0

dist-binary: setup console $(if $(filter yes,$(PGO)),tools)
	$(call build_dist,$(DIST))

# The release binary, with link-time and profile-guided optimisation. PGO=no compiles it only once, without a profile.
dist: setup-etcd dist-binary ### build and test the release binary (PGO=no for a faster build)
	$(MAKE) oracle crash tour FOLKMOOT=$(DIST)
	@ls -lh $(DIST) $(DIST).debug

# These targets compile nothing, so `sudo make install` needs no Rust. They take the binary that was built last.
BINARY ?= $(or $(shell ls -t $(DIST) $(FOLKMOOT) 2>/dev/null | head -1),$(DIST))
PREFIX ?= /usr/local
RELEASE = scripts/release --binary '$(BINARY)' --out $(TARGET)/server

install: ### install the binary of `make dist` or `make build`, with its unit for systemd (PREFIX, DESTDIR)
	scripts/release --binary '$(BINARY)' --prefix '$(PREFIX)' --out '$(DESTDIR)/' install

deb: ## package that binary for Debian and Ubuntu
	$(RELEASE) deb

image: ## package that binary as a container image, without Docker
	scripts/setup buildah
	$(RELEASE) image

# The limit is for the image that users get. `make image` also takes the less optimised binary of `make build`.
IMAGE_BYTES_MAX := 20000000
release: BINARY = $(DIST)
release: ## package the binary of `make dist`: archive, .deb, image, SBOM and checksums
	scripts/setup buildah
	$(RELEASE) --image-bytes-max $(IMAGE_BYTES_MAX) archive deb image debug inputs sbom sums

reproducible: ## repeat `make dist release` in another folder with the same profile, and compare the packages
	testing/release/reproduce $(TARGET)/server

workflows-lint: ## check the workflows with actionlint and zizmor (requires micromamba)
	tools=$$(scripts/setup which-workflow-linters); [ -z "$$tools" ] || \
		{ PATH=$$tools:$$PATH; actionlint && zizmor --quiet --offline --strict-collection .github; }

REHEARSAL := $(abspath $(TARGET))/rehearsal
IN_REHEARSAL = PATH=$(REHEARSAL)/bin:$(REHEARSAL)/node_modules/.bin:$(NODE_ENV_DIR)/node_modules/.bin:$$PATH
$(REHEARSAL)/ready: testing/release/requirements.txt
	scripts/setup rehearsal
	scripts/setup node $(NODE_ENV_DIR)
	$(PYTHON) -m venv $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check -r $<
	$(IN_NODE) npm install --silent --no-audit --no-fund --ignore-scripts --prefix $(@D) verdaccio@6.1.6
	touch $@

release-test: $(REHEARSAL)/ready ## package the binary that was built last, publish it locally, and install it back
	$(IN_REHEARSAL) FOLKMOOT_BINARY='$(abspath $(BINARY))' python -m pytest -v testing/release $(ARGS)

release-rehearsal: $(REHEARSAL)/ready ## run the release workflow in fresh Debian roots, as root (ARGS=--help)
	$(IN_REHEARSAL) python testing/release/rehearse.py --folder $(REHEARSAL)/run $(ARGS)

ci-rehearsal:
	$(MAKE) release-rehearsal ARGS='--workflow ci --setup-only test'

CLI_PACKAGES := $(abspath $(TARGET))/cli-packages
cli-packages: ## package the binary that was built last as the command for pip and npm
	rm -rf $(CLI_PACKAGES)
	$(IN_NODE) scripts/packages --out $(CLI_PACKAGES) --binary '$(BINARY)' server cli

# The sandbox has its own network and processes, so the test uses the default ports and leaves nothing behind.
installs: cli-packages ## install that binary with pip, npm and tar in a Debian without compilers, and time the first put
	scripts/release --binary '$(BINARY)' --out $(CLI_PACKAGES) archive
	root=$$(scripts/setup which-plain-root) && bwrap --unshare-pid --unshare-net --die-with-parent --ro-bind "$$root" / \
		--proc /proc --dev /dev --tmpfs /tmp --ro-bind $(CLI_PACKAGES) /mnt \
		--ro-bind testing/release/installs.py /tmp/installs.py \
		env -i HOME=/tmp PATH=/opt/node_modules/.bin:/usr/bin:/bin PACKAGES=/mnt python3 /tmp/installs.py

check-macos: setup setup-zig ## type-check the binary for macOS, and link it without RocksDB (requires rustup)
	scripts/check-macos types
	$(IN_PYTHON_ENV) scripts/check-macos link

check-windows: tools setup-zig ## build the Python SDK for Windows, and test it under Wine (requires rustup, micromamba)
	$(IN_PYTHON_ENV) scripts/check-windows $(FOLKMOOT)

# The quick starts of the SDK READMEs, with the packages that users install. ARGS=--rust adds the one for Rust, which is
# compiled first.
quick-starts: PROFILE = release
quick-starts: setup-ruby setup-go build python-wheel node-dev jvm-dev ## run the quick starts of the READMEs with the packages that users install
	cd sdk-node && $(IN_NODE) npm pack --silent --pack-destination $(LOCAL_PACKAGES)
	scripts/packages --profile $(PROFILE) --out $(LOCAL_PACKAGES) native jar gem
	$(IN_MAVEN) $(IN_NODE) $(PYTHON) scripts/quick-starts $(ARGS) $(FOLKMOOT) $(LOCAL_PACKAGES)

# The packages to publish, for Linux with glibc and musl on x86-64 and aarch64. Runs the quick starts with those for
# this machine. Requires rustup, and Rust 1.90 or newer.
PACKAGES := $(abspath $(TARGET))/packages
packages: setup-packages build node-dev $(STARTER_JAR) ## build the packages of all SDKs for Linux
	$(IN_PYTHON_ENV) scripts/packages --zig --out $(PACKAGES) wheel addon native gem npm jar starter sdist crates
	$(IN_NODE) $(PYTHON) scripts/quick-starts $(FOLKMOOT) $(PACKAGES)

# Runs the quick starts with the packages for aarch64 from `make packages`, under QEMU.
packages-aarch64: build
	scripts/setup aarch64 $(TARGET)/aarch64
	$(PYTHON) scripts/quick-starts --aarch64 $(TARGET)/aarch64 $(FOLKMOOT) $(PACKAGES)
