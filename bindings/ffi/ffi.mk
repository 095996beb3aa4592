# Rules for the native library of the SDKs for Java, Kotlin and Ruby. The Makefile at the root includes this file.

.PHONY: ffi-dev bindings

# Tests and the generator use the dev library. The generator reads its symbols, which a package's library may lack.
LIBRARY = $(abspath $(TARGET))/debug/libfolkmoot_ffi.$(if $(findstring apple,$(HOST)),dylib,so)

# Selecting all packages shares the server's compiled crates, but includes RocksDB.
ffi-dev: setup console
	$(CARGO) build --locked $(if $(filter no,$(ROCKSDB)),-p folkmoot-ffi,$(ALL)) --lib

BINDINGS := $(abspath $(TARGET))/bindings
bindings: generators ffi-dev ## generate the bindings for Kotlin and Ruby
	scripts/bindings $(BINDGEN) $(LIBRARY) kotlin $(BINDINGS)/kotlin
	scripts/bindings $(BINDGEN) $(LIBRARY) ruby sdk-ruby/lib/folkmoot/generated

# With a recipe, make reads the time of this folder again after `bindings`.
$(BINDINGS)/kotlin: bindings
	@:
