# Rules for the Rust SDK. The Makefile at the root includes this file.

.PHONY: sdk virtual-time outages

##@ SDKs

# Also tests the bridge below the other SDKs. In `make test`, these tests are a part of `deadlines`.
sdk: setup-test tools ## test the Rust SDK, against Folkmoot and etcd
	$(NEXTEST) -E 'package(folkmoot-client) | package(folkmoot-bridge)' $(ARGS)

# A build of its own, because tokio's paused clock must stay out of the server. It also checks the default features.
virtual-time: ## test the timing of sessions and recipes on a paused clock
	CARGO_PROFILE_DEV_DEBUG=false $(CARGO) test --locked --target-dir $(TARGET)/virtual-time -p folkmoot-client \
		--features virtual-time --lib virtual_time $(ARGS)

GO_VECTORS_DIR ?= $(CURDIR)/sdk-go/testdata
.PHONY: go-vectors
go-vectors: ## write the test vectors of the Go SDK (sdk-go/testdata/README.md)
	GO_VECTORS=$(GO_VECTORS_DIR) $(CARGO) test --locked -p folkmoot-client --features config --lib go_vectors

# The gate tries 100 outages, without typed configuration, whose parsers take minutes to compile.
OUTAGES ?= 10000
outages: ## check that each long-running recipe survives generated outages (OUTAGES=10000)
	START=$(START) OUTAGES=$(OUTAGES) $(MAKE) virtual-time ARGS='--features config -- --nocapture'
