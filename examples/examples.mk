# Rules for the example systems. The Makefile at the root includes this file.

.PHONY: spring-dev go-examples examples-modules examples-dev tour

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

examples-modules: node-dev
	mkdir -p examples/node_modules
	ln -sfn ../../sdk-node examples/node_modules/folkmoot
	ln -sfn ../../sdk-node/node_modules/fastify examples/node_modules/fastify

# ALL_LANGUAGES=1 adds the participants in Java and Ruby.
examples-dev: go-examples tools python-dev examples-modules $(if $(filter 1,$(ALL_LANGUAGES)),spring-dev ruby-dev)

# A reader may edit these copies, so only a newer original replaces one.
TOUR := $(abspath $(TARGET))/tour
TOUR_FILES := $(addprefix $(TOUR)/,prices.py shop.mjs haproxy.cfg)
$(TOUR_FILES): $(TOUR)/%: examples/tour/%
	mkdir -p $(@D) && cp $< $@

# Installs the SDKs' packages, as a user's project would. Each build has the same version, so the last one is removed.
tour: build python-wheel node-package setup-haproxy $(TOUR_FILES) ### install the services of docs/guides/tour.md, with the SDKs and HAProxy
	test -x $(TOUR)/venv/bin/pip || $(PYTHON) -m venv $(TOUR)/venv
	$(TOUR)/venv/bin/$(PIP_INSTALL) --force-reinstall $(LOCAL_PACKAGES)/folkmoot-*.whl
	$(TOUR)/venv/bin/$(PIP_INSTALL) --constraint sdk-python/requirements-dev.txt fastapi uvicorn httpx
	rm -rf $(TOUR)/node_modules/{folkmoot,.package-lock.json}
	$(IN_NODE) npm install --prefix $(TOUR) --no-package-lock --no-audit --no-fund --loglevel=error \
		$(LOCAL_PACKAGES)/folkmoot-$(VERSION).tgz fastify@5
	@echo 'export PATH="$(abspath $(BIN)):$(TOUR)/venv/bin:$(NODE_ENV_DIR)/node_modules/.bin:$$PATH:/usr/sbin:$(CACHE)/bin"' \
		>$(TOUR)/activate
	@echo 'continue with: cd $(TARGET)/tour && . ./activate'

example-flash-sale: setup-redis
example-gateway-haproxy: setup-haproxy

# Runs one of them and prints its steps: `make example-gateway`, `make example-config-watch ARGS='--store etcd'`,
# `make example-leader-election ARGS='--endpoints 127.0.0.1:2379'`.
example-%: examples-dev ### run an example system: gateway, gateway-haproxy, config-watch, leader-election, transfer, flash-sale, sites
	$(IN_EXAMPLES) python run $* $(ARGS)
