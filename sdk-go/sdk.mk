# Rules for the Go SDK. The Makefile at the root includes this file.

.PHONY: go-dev go-race-dev go-modules

GO_BIN := $(abspath $(TARGET))/go/bin
# All Go programs of the tests have these flags, so gRPC and etcd's client are compiled once.
WITHOUT_CGO := CGO_ENABLED=0 GOFLAGS='-trimpath -buildvcs=false'

# Both also compile the tests, because that must not happen beside tests that have deadlines.
go-dev: setup-go
	$(WITHOUT_CGO) go build -C sdk-go -o $(GO_BIN)/ ./internal/actor ./internal/sharer
	$(WITHOUT_CGO) go list -C sdk-go -test -deps -export ./... >/dev/null

go-race-dev: setup-go
	go list -C sdk-go -race -test -deps -export ./... >/dev/null

# The linters run at the lowest priority, where a download can time out. They report what `tidy` finds.
go-modules: setup-go
	go -C scripts/staticcheck mod download
	go -C sdk-go mod tidy -diff >/dev/null || true
