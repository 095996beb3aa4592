# Rules for the web console. The Makefile at the root includes this file.

.PHONY: console console-lint console-test console-pictures console-bench demo

##@ Console

CONSOLE_PAGE := console/dist/app/index.html.gz
IN_CONSOLE = cd console && FOLKMOOT=$(abspath $(FOLKMOOT)) $(IN_NODE)

demo: build ### start three members with services, configuration, jobs and an incident, and print the console's address
	@command -v $(PYTHON) >/dev/null || scripts/setup python
	$(PYTHON) scripts/demo $(FOLKMOOT) $(ARGS)

console/node_modules/.ready: console/package-lock.json
	scripts/setup node $(NODE_ENV_DIR)
	$(IN_CONSOLE) npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
	touch $@

$(CONSOLE_PAGE): console/node_modules/.ready console/index.html console/vite.config.ts $(shell find console/src -type f)
	$(IN_CONSOLE) npm run --silent build

console: $(if $(filter no,$(CONSOLE)),,$(CONSOLE_PAGE)) ## build the pages that the binary embeds (CONSOLE=no skips them)

console-lint: console/node_modules/.ready
	$(IN_CONSOLE) npm run --silent lint

# The gate's STORES lack etcd, so only the soak repeats the tests of the pages there, and runs those with @nightly.
console-test: setup-test tools ## test the console in Chromium (ARGS='-g keys' selects tests)
	$(IN_CONSOLE) ETCD="$$(../scripts/setup which-etcd)" npm test --silent -- --project tests \
		$(if $(filter etcd,$(STORES)),,--grep-invert ' on etcd |@nightly') $(ARGS)

console-pictures: setup-test tools ## write docs/console.png, and all pages in both themes to console/test-results
	$(IN_CONSOLE) npm test --silent -- --project pictures

console-bench: setup-test tools ## measure the console with 100,000 keys and with 10,000 instances
	$(IN_CONSOLE) npm test --silent -- --project bench
