# Rules for the Go SDK. The Makefile at the root includes this file.

.PHONY: setup-go go go-dev go-race-dev go-lint go-cross go-test go-soak

GO_BIN := $(abspath $(TARGET))/go/bin
# The other Go programs of the gate have these flags too, so gRPC and etcd's client are compiled once.
WITHOUT_CGO := CGO_ENABLED=0 GOFLAGS='-trimpath -buildvcs=false'
# Go's cache of test results does not notice a new server, hence -count.
GO_TEST = FOLKMOOT_BINARY=$(abspath $(FOLKMOOT)) go test -C sdk-go -race -vet=off -count=1

setup-go:
	@scripts/setup go

go: go-lint go-cross go-test go-conformance ## test the Go SDK

go-dev: setup-go
	$(WITHOUT_CGO) go build -C sdk-go -o $(GO_BIN)/ ./internal/actor ./internal/sharer

# The first compilation with the race detector must not run beside tests that have deadlines.
go-race-dev: setup-go
	go list -C sdk-go -race -test -deps -export ./... >/dev/null

go-lint: setup-go
	gofmt -d sdk-go examples
	cmp LICENSE sdk-go/LICENSE
	cmp testkit/member.sh sdk-go/folkmoottest/member.sh
	go -C sdk-go mod tidy -diff
	$(WITHOUT_CGO) go vet -C sdk-go ./...
	$(WITHOUT_CGO) go build -C scripts/staticcheck -o $(GO_BIN)/ tool
	cd sdk-go && $(WITHOUT_CGO) $(GO_BIN)/staticcheck ./...
	cd sdk-go && for example in ../examples/*/*.go; do \
		$(WITHOUT_CGO) go vet $$example; $(WITHOUT_CGO) $(GO_BIN)/staticcheck $$example; done

GO_PLATFORMS ?= darwin/amd64 windows/amd64
go-cross: setup-go
	for platform in $(GO_PLATFORMS); do \
		GOOS=$${platform%/*} GOARCH=$${platform#*/} CGO_ENABLED=0 go build -C sdk-go ./...; done

go-test: setup-go build
	$(GO_TEST) ./... $(ARGS)

go-soak: GO_PLATFORMS = darwin/arm64 linux/arm64 linux/386
go-soak: setup-go build go-cross ## the same with long outages and fuzzing, and build for more processors
	FOLKMOOT_NIGHTLY=1 $(GO_TEST) -v -timeout 40m ./... $(ARGS)
	for package in items schedule; do go test -C sdk-go/internal/$$package -run '^$$' -fuzz . -fuzztime 1m; done

.PHONY: go-bench
go-bench: setup-go build ## compare the locks of the Go SDK with those of etcd's concurrency package
	FOLKMOOT_BINARY=$(abspath $(FOLKMOOT)) go test -C sdk-go -run '^$$' -bench 'FreeLock|HandOver' -benchtime 10s . $(ARGS)
