# Rules for the binary and the packages that users install. The Makefile at the root includes this file.

.PHONY: dist install image deb release quick-starts packages packages-aarch64

##@ Packages

# The release binary of `make dist`.
DIST := $(TARGET)/package/folkmoot
# The release binary does not need the features that these SDKs enable.
DIST_PACKAGES := $(ALL) $(addprefix --exclude folkmoot-,python ffi)
# $(call build_dist,PATH)
build_dist = CARGO='$(CARGO)' scripts/dist $(if $(filter no,$(PGO)),,--train-with $(BENCH)) --out $1 -- $(DIST_PACKAGES)
# The profile of cargo for the packages of the SDKs. PROFILE=release compiles faster, and the tests use it.
PROFILE ?= client
# Packages for this machine.
LOCAL_PACKAGES = $(abspath $(TARGET))/$(if $(filter client,$(PROFILE)),local,test)-packages

# The release binary, with link-time and profile-guided optimisation. PGO=no compiles it only once, without a profile.
dist: setup-test tools ### build and test the release binary (PGO=no for a faster build)
	$(call build_dist,$(DIST))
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

release: BINARY = $(DIST)
release: ## package the binary of `make dist`: archive, .deb, image, SBOM and checksums
	scripts/setup buildah
	$(RELEASE) archive deb image sbom sums

# The quick starts of the SDK READMEs, with the packages that users install. ARGS=--rust adds the one for Rust, which is
# compiled first.
quick-starts: PROFILE = release
quick-starts: setup-ruby build python-wheel node-dev jvm-dev ## run the quick starts of the READMEs with the packages that users install
	cd sdk-node && $(IN_NODE) npm pack --silent --pack-destination $(LOCAL_PACKAGES)
	scripts/packages --profile $(PROFILE) --out $(LOCAL_PACKAGES) native jar gem
	$(IN_MAVEN) $(IN_NODE) $(PYTHON) scripts/quick-starts $(ARGS) $(FOLKMOOT) $(LOCAL_PACKAGES)

# The packages to publish, for Linux with glibc and musl on x86-64 and aarch64. Runs the quick starts with those for
# this machine. Requires rustup, and Rust 1.90 or newer.
PACKAGES := $(abspath $(TARGET))/packages
packages: setup-test build $(PYTHON_ENV)/ready node-dev $(STARTER_JAR) ## build the packages of all SDKs for Linux
	$(IN_PYTHON_ENV) pip install --quiet --disable-pip-version-check cargo-zigbuild==0.24.1 ziglang==0.16.0
	$(IN_PYTHON_ENV) scripts/packages --zig --out $(PACKAGES) wheel addon native gem npm jar starter sdist crates
	$(IN_NODE) $(PYTHON) scripts/quick-starts $(FOLKMOOT) $(PACKAGES)

# Runs the quick starts with the packages for aarch64 from `make packages`, under QEMU.
packages-aarch64: build
	scripts/setup aarch64 $(TARGET)/aarch64
	$(PYTHON) scripts/quick-starts --aarch64 $(TARGET)/aarch64 $(FOLKMOOT) $(PACKAGES)
