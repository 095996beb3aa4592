# Rules for the example systems. The Makefile at the root includes this file.

.PHONY: spring-dev go-examples examples-dev

##@ Examples

# The example systems use the SDKs of this working tree.
IN_EXAMPLES = cd examples && $(IN_PYTHON_ENV) PATH=$(PYTHON_ENV)/bin:$(NODE_ENV_DIR)/node_modules/.bin:$(PATH) \
	FOLKMOOT_LIBRARY=$(LIBRARY) FOLKMOOT_BINARY=$(abspath $(FOLKMOOT)) EXAMPLES_BIN=$(abspath $(BIN))
SPRING := $(abspath $(TARGET))/spring
$(SPRING)/backend.jar: $(STARTER_JAR) $(wildcard $(LIBRARY)) $(shell find examples/gateway/spring -type f)
	$(IN_MAVEN) $(MAKE) jar RELEASE=
	rm -rf $(SPRING)
	$(IN_MAVEN) mvn --batch-mode --quiet -f examples/gateway/spring -Doutput=$(SPRING) package

spring-dev: jvm-dev $(SPRING)/backend.jar

go-examples: setup-go
	$(WITHOUT_CGO) go build -C sdk-go -o $(GO_BIN)/example-backend ../examples/gateway/backend.go
	$(WITHOUT_CGO) go build -C sdk-go -o $(GO_BIN)/example-replica ../examples/leader-election/replica.go
	$(WITHOUT_CGO) go build -C sdk-go -o $(GO_BIN)/http-caller ./internal/httpcaller

# ALL_LANGUAGES=1 adds the participants in Java and Ruby.
examples-dev: go-examples tools python-dev node-dev $(if $(filter 1,$(ALL_LANGUAGES)),spring-dev ruby-dev)
	mkdir -p examples/node_modules
	ln -sfn ../../sdk-node examples/node_modules/folkmoot
	ln -sfn ../../sdk-node/node_modules/fastify examples/node_modules/fastify

example-flash-sale: setup-redis
example-gateway-haproxy: setup-haproxy

# Runs one of them and prints its steps: `make example-gateway`, `make example-config-watch ARGS='--store etcd'`,
# `make example-leader-election ARGS='--endpoints 127.0.0.1:2379'`.
example-%: examples-dev ### run an example system: gateway, gateway-haproxy, config-watch, leader-election, transfer, flash-sale, sites
	$(IN_EXAMPLES) python run $* $(ARGS)
