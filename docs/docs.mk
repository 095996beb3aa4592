# Rules for the documentation site. The Makefile at the root includes this file.

.PHONY: docs docs-env docs-rust docs-node docs-java docs-kotlin docs-go docs-parity

DOCS := $(abspath $(TARGET))/docs
DOCS_API := $(DOCS)/api
SITE := $(abspath $(TARGET))/site
MKDOCS := NO_MKDOCS_2_WARNING=1 $(DOCS)/python/bin/mkdocs build

##@ Documentation

docs: docs-env docs-rust docs-node docs-java docs-kotlin docs-go docs-parity ## build the site, with the API references
	DOCS_API=$(DOCS_API) DOCS_PARITY=$(DOCS)/parity.md DOCS_GO=$(DOCS)/go.md DOCS_PYTHON_API=true \
		$(MKDOCS) --site-dir $(SITE)
	@echo 'open $(SITE)/index.html; the search needs a server: $(PYTHON) -m http.server -d $(SITE)'

docs-env: $(DOCS)/python/ready
$(DOCS)/python/ready: docs/requirements.txt
	@scripts/setup python
	$(PYTHON) -m venv --clear $(@D)
	$(@D)/bin/$(PIP_INSTALL) -r $<
	touch $@

$(DOCS_API):
	mkdir -p $@

# Selects one package: with $(ALL), rustdoc would document the whole workspace, and cargo would build RocksDB.
docs-rust: | $(DOCS_API)
	rm -rf $(TARGET)/doc $(DOCS_API)/rust
	$(CARGO) doc --locked --no-deps -p folkmoot-client --features full
	cp -R $(TARGET)/doc $(DOCS_API)/rust

docs-go: setup-go | $(DOCS_API)
	cd sdk-go && go list -f '{{.Name}} {{.ImportPath}}' ./... | grep -v /internal/ | while read -r name path; do \
		printf '\n## %s\n\n```text\n' $$name; go doc -all $$path; echo '```'; done > $(DOCS)/go.md

docs-parity: | $(DOCS_API)
	$(CARGO) run --quiet --locked -p folkmoot-parity -- tables > $(DOCS)/parity.md

docs/site/node_modules/.ready: docs/site/package-lock.json
	scripts/setup node $(NODE_ENV_DIR)
	cd docs/site && $(IN_NODE) npm ci --no-audit --no-fund --loglevel=error
	touch $@

# TypeDoc checks the types of all sources, and some import OpenTelemetry.
docs-node: docs/site/node_modules/.ready sdk-node/node_modules/.ready | $(DOCS_API)
	cd docs/site && $(IN_NODE) node_modules/.bin/typedoc --out $(DOCS_API)/node

docs-java: $(JVM)/arguments | $(DOCS_API)
	rm -rf $(DOCS_API)/java
	javadoc @$(JVM)/arguments -quiet -notimestamp -encoding UTF-8 -Xdoclint:all,-missing \
		-windowtitle 'Folkmoot for Java' -d $(DOCS_API)/java -sourcepath sdk-jvm/src/main/java io.folkmoot

docs-kotlin: $(JVM)/arguments | $(DOCS_API)
	rm -rf $(JVM)/dokka $(DOCS_API)/kotlin
	$(MAVEN) --quiet dokka:dokka
	cp -R $(JVM)/dokka $(DOCS_API)/kotlin
