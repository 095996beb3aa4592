# Rules for the example systems. The Makefile at the root includes this file.

.PHONY: setup-redis spring-dev examples-dev examples examples-lint examples-test

##@ Examples

# The example systems use the SDKs of this working tree.
IN_EXAMPLES = cd examples && $(IN_PYTHON_ENV) PATH=$(PYTHON_ENV)/bin:$(NODE_ENV_DIR)/node_modules/.bin:$(PATH) \
	$(WITH_LIBRARY) EXAMPLES_BIN=$(abspath $(TARGET))/release
SPRING := $(abspath $(TARGET))/spring
$(SPRING)/backend.jar: $(STARTER_JAR) $(wildcard $(LIBRARY)) $(shell find examples/gateway/spring -type f)
	$(IN_MAVEN) $(MAKE) jar PROFILE=release
	rm -rf $(SPRING)
	$(IN_MAVEN) mvn --batch-mode --quiet -f examples/gateway/spring -Doutput=$(SPRING) package

spring-dev: jvm-dev $(if $(CLIENTS_READY),,$(SPRING)/backend.jar)

examples-dev: setup-ruby tools python-dev node-dev spring-dev setup-go
	$(WITHOUT_CGO) go build -C sdk-go -o $(GO_BIN)/example-backend ../examples/gateway/backend.go
	$(WITHOUT_CGO) go build -C sdk-go -o $(GO_BIN)/example-replica ../examples/leader-election/replica.go
	mkdir -p examples/node_modules
	ln -sfn ../../sdk-node examples/node_modules/folkmoot
	ln -sfn ../../sdk-node/node_modules/fastify examples/node_modules/fastify

examples: examples-lint examples-test ## test the example systems, against Folkmoot and etcd

examples-lint: examples-dev
	cd examples && $(IN_PYTHON_ENV) ruff format --check --quiet . && $(IN_PYTHON_ENV) ruff check --quiet .
	cd examples && for folder in . */; do ls $$folder/*.py > /dev/null 2>&1 || continue; \
		MYPYPATH=.:../sdk-python/tests $(IN_PYTHON_ENV) mypy $$folder/*.py; done
	cd sdk-node && $(IN_NODE) node_modules/.bin/biome ci --config-path=. ../examples/package.json ../examples/*/*.mjs

setup-redis:
	@scripts/setup redis

example-flash-sale: setup-redis

# EXAMPLE_TESTS selects tests by name, as an expression of pytest.
examples-test: examples-dev setup-redis
	$(IN_EXAMPLES) python -m pytest -q -k '$(EXAMPLE_TESTS)'

# Runs one of them and prints its steps: `make example-gateway`, `make example-config-watch ARGS='--store etcd'`,
# `make example-leader-election ARGS='--endpoints 127.0.0.1:2379'`.
example-%: examples-dev ### run an example system: gateway, gateway-haproxy, config-watch, leader-election, transfer, flash-sale
	$(IN_EXAMPLES) python run $* $(ARGS)
