# Rules for the Rust SDK. The Makefile at the root includes this file.

.PHONY: go-vectors

##@ SDKs

GO_VECTORS_DIR ?= $(CURDIR)/sdk-go/testdata
go-vectors: ## write the test vectors of the Go SDK (sdk-go/testdata/README.md)
	GO_VECTORS=$(GO_VECTORS_DIR) $(CARGO) test --locked -p folkmoot-client --features config --lib go_vectors
