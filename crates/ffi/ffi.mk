# Rules for the native library of the SDKs for Java, Kotlin and Ruby. The Makefile at the root includes this file.

.PHONY: ffi-dev bindings

LIBRARY = $(abspath $(TARGET))/release/libfolkmoot_ffi.$(if $(findstring apple,$(HOST)),dylib,so)
WITH_LIBRARY = env FOLKMOOT_LIBRARY=$(LIBRARY) FOLKMOOT_BINARY=$(abspath $(FOLKMOOT))

ffi-dev:
	$(if $(CLIENTS_READY),@:,$(CARGO) build --release --locked $(ALL) --lib)

BINDINGS := $(abspath $(TARGET))/bindings
# The generator reads the symbols of a library, which a package's library lacks. The tests have that of `release`
# already. That of `debug` needs no RocksDB.
BINDINGS_FROM ?= release
jar gem docs docs-java docs-kotlin: BINDINGS_FROM = $(if $(filter release,$(PROFILE)),release,debug)
BUILD_LIBRARY_release = $(MAKE) ffi-dev
BUILD_LIBRARY_debug = CARGO_PROFILE_DEV_DEBUG=false $(CARGO) build --locked -p folkmoot-ffi
BINDINGS_LIBRARY = $(TARGET)/$(BINDINGS_FROM)/$(notdir $(LIBRARY))

bindings: $(if $(CLIENTS_READY),,generators) ## generate the bindings for Kotlin and Ruby
ifndef CLIENTS_READY
	$(BUILD_LIBRARY_$(BINDINGS_FROM))
	scripts/bindings $(BINDGEN) $(BINDINGS_LIBRARY) kotlin $(BINDINGS)/kotlin
	scripts/bindings $(BINDGEN) $(BINDINGS_LIBRARY) ruby sdk-ruby/lib/folkmoot/generated
endif

# With a recipe, make reads the time of this folder again after `bindings`.
$(BINDINGS)/kotlin: bindings
	@:
