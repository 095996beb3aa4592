# Rules for the web console. The Makefile at the root includes this file.

.PHONY: console demo

##@ Console

WEB := tools/console/web
CONSOLE_PAGE := $(WEB)/dist/app/index.html.gz
IN_CONSOLE = cd $(WEB) && FOLKMOOT=$(abspath $(FOLKMOOT)) $(IN_NODE)

demo: build ### start three members with services, configuration, jobs and an incident, and print the console's address
	@command -v $(PYTHON) >/dev/null || scripts/setup python
	$(PYTHON) scripts/demo $(FOLKMOOT) $(ARGS)

$(WEB)/node_modules/.ready: $(WEB)/package-lock.json
	scripts/setup node $(NODE_ENV_DIR)
	$(IN_CONSOLE) npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
	touch $@

$(CONSOLE_PAGE): $(WEB)/node_modules/.ready $(WEB)/index.html $(WEB)/vite.config.ts $(shell find $(WEB)/src -type f)
	$(IN_CONSOLE) npm run --silent build

console: $(if $(filter no,$(CONSOLE)),,$(CONSOLE_PAGE)) ## build the pages that the binary embeds (CONSOLE=no skips them)
