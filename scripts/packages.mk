# Rules for the binary and the packages that users install. The Makefile at the root includes this file.

.PHONY: dist dist-binary install image deb release cli-packages local-packages packages
.PHONY: setup-packages zig sdk-packages host-packages

##@ Packages

# The release binary of `make dist`.
DIST := $(TARGET)/package/folkmoot
# The SDKs' packages for this machine.
LOCAL_PACKAGES := $(abspath $(TARGET))/local-packages

# The quick starts of `make packages` also run against etcd.
setup-packages: setup zig setup-ruby setup-go setup-jvm setup-etcd
setup-packages: tools/console/web/node_modules/.ready sdk-node/node_modules/.ready

# The compiler and linker for other platforms, and for an older glibc.
zig: $(PYTHON_ENV)/ready
	$(IN_PYTHON_ENV) $(PIP_INSTALL) cargo-zigbuild==0.24.1 ziglang==0.16.0

dist-binary: setup console zig
	$(IN_PYTHON_ENV) scripts/dist --out $(DIST)

dist: runner-env setup-etcd dist-binary ### build and test the binary to ship
	FOLKMOOT=$(DIST) SEEDS=150 $(RUN_SUITES) --names 'differential crash docs'
	@ls -lh $(DIST) $(DIST).debug

# These targets compile nothing, so `sudo make install` needs no Rust. They take the release binary that was built last.
BINARY ?= $(or $(shell ls -t $(DIST) $(TARGET)/release/folkmoot 2>/dev/null | head -1),$(DIST))
PREFIX ?= /usr/local
PACKAGE_SERVER = scripts/release --binary '$(BINARY)' --out $(TARGET)/server

install: ### install the binary of `make dist` or `make build RELEASE=1`, with its unit for systemd (PREFIX, DESTDIR)
	scripts/release --binary '$(BINARY)' --prefix '$(PREFIX)' --out '$(DESTDIR)/' install

deb: ## package that binary for Debian and Ubuntu
	$(PACKAGE_SERVER) deb

image: ## package that binary as a container image, without Docker
	scripts/setup buildah
	$(PACKAGE_SERVER) image

release: BINARY = $(DIST)
release: ## package the binary of `make dist`: archive, .deb, image, SBOM and checksums
	scripts/setup buildah
	$(PACKAGE_SERVER) archive deb image debug sbom sums

CLI_PACKAGES := $(abspath $(TARGET))/cli-packages
cli-packages: ## package the release binary as the command for pip and npm
	rm -rf $(CLI_PACKAGES)
	$(IN_NODE) scripts/packages --out $(CLI_PACKAGES) --binary '$(BINARY)' server cli

# Unlike `make jar`, this leaves the user's Maven repository alone.
local-packages: python-wheel node-package ruby-dev jvm-dev ## build the packages of all SDKs for this machine
	scripts/packages --profile $(PROFILE) --out $(LOCAL_PACKAGES) native jar gem

# The packages to publish, for Linux with glibc and musl on x86-64 and aarch64. Runs the quick starts with those for
# this machine. Requires rustup, and Rust 1.90 or newer.
PACKAGES := $(abspath $(TARGET))/packages
sdk-packages: setup-packages node-dev $(STARTER_JAR)
	$(IN_PYTHON_ENV) scripts/packages --profile release --zig --out $(PACKAGES) \
		wheel addon native gem npm jar starter sdist crates

# Only those for this machine, in a quarter of the time. Both targets share the compiled crates.
HOST_PACKAGES := $(abspath $(TARGET))/host-packages
host-packages: zig node-dev ruby-dev
	rm -rf $(HOST_PACKAGES)
	$(IN_PYTHON_ENV) scripts/packages --profile release --zig --host-only --out $(HOST_PACKAGES) wheel addon native gem npm

packages: build sdk-packages ## build the packages of all SDKs for Linux
	$(IN_NODE) $(PYTHON) scripts/quick-starts $(FOLKMOOT) $(PACKAGES)
