# Rules for the Rust SDK. The Makefile at the root includes this file.

.PHONY: virtual-time-dev go-vectors

##@ SDKs

# A build of its own, because tokio's paused clock must stay out of the server. It also checks the default features.
virtual-time-dev: setup
	$(CARGO) test --locked -p folkmoot-client --features virtual-time --lib --no-run

GO_VECTORS_DIR ?= $(CURDIR)/sdk-go/testdata
go-vectors: ## write the test vectors of the Go SDK (sdk-go/testdata/README.md)
	GO_VECTORS=$(GO_VECTORS_DIR) $(CARGO) test --locked -p folkmoot-client --features config --lib go_vectors
