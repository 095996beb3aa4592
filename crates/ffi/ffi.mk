# Rules for the native library of the SDKs for Java, Kotlin, Ruby and Swift. The Makefile at the root includes this
# file.

.PHONY: ffi-dev bindings

LIBRARY = $(abspath $(TARGET))/release/libfolkmoot_ffi.$(if $(findstring apple,$(HOST)),dylib,so)
WITH_LIBRARY = env FOLKMOOT_LIBRARY=$(LIBRARY) FOLKMOOT_BINARY=$(abspath $(FOLKMOOT))

ffi-dev:
	$(if $(CLIENTS_READY),@:,$(CARGO) build --release --locked $(ALL) --lib)

BINDINGS := $(abspath $(TARGET))/bindings
# The profile of the library that the bindings are read from. They are the same for all profiles. The tests have the
# library of `release` already, and that of a package needs no RocksDB.
BINDINGS_PROFILE ?= release
jar gem docs docs-java docs-kotlin: BINDINGS_PROFILE = $(PROFILE)

# Those for Swift are committed, because its package manager builds from the repository.
bindings: $(if $(CLIENTS_READY),,generators) ## generate the bindings for Kotlin and Ruby
ifndef CLIENTS_READY
	rm -rf $(BINDINGS)/native
	scripts/packages --profile $(BINDINGS_PROFILE) --out $(BINDINGS) native
	scripts/bindings $(BINDGEN) $(BINDINGS)/native/*/* kotlin $(BINDINGS)/kotlin
	scripts/bindings $(BINDGEN) $(BINDINGS)/native/*/* ruby sdk-ruby/lib/folkmoot/generated
endif

# With a recipe, make reads the time of this folder again after `bindings`.
$(BINDINGS)/kotlin: bindings
	@:

# $(call swift_bindings,FLAGS)
swift_bindings = scripts/bindings $1 $(BINDGEN) $(LIBRARY) swift sdk-swift/Sources/FolkmootBindings/generated && \
	scripts/bindings $1 $(BINDGEN) $(LIBRARY) c sdk-swift/Sources/CFolkmoot/generated
