# Rules for the Node SDK. The Makefile at the root includes this file.

.PHONY: node-dev node-release node-package node-from-git

# If the installed Node is too old for the tools, a newer one from npm is used.
NODE_ENV_DIR := $(abspath $(TARGET))/node
IN_NODE := PATH=$(NODE_ENV_DIR)/node_modules/.bin:$$PATH

sdk-node/node_modules/.ready: sdk-node/package-lock.json
	scripts/setup node $(NODE_ENV_DIR)
	cd sdk-node && $(IN_NODE) npm ci --include=dev --no-audit --no-fund --loglevel=error
	touch $@

# Builds the Node SDK in place. The dev build shares its crates with the server.
node-dev: setup sdk-node/node_modules/.ready
	cd sdk-node && $(CARGO_LIBRARIES) build | $(IN_NODE) node link-native.mjs $(HOST)
	cd sdk-node && $(IN_NODE) npm run --silent build:ts

node-release: sdk-node/node_modules/.ready
	cd sdk-node && $(IN_NODE) npm run --silent build:native -- --profile release -- --locked
	cd sdk-node && $(IN_NODE) npm run --silent build:ts

node-package: node-$(PROFILE) ## build the Node package for this machine
	mkdir -p $(LOCAL_PACKAGES) && cp LICENSE CHANGELOG.md sdk-node
	cd sdk-node && $(IN_NODE) npm pack --silent --pack-destination $(LOCAL_PACKAGES)

# npm makes this in its own clone, for an installation from a git URL. The package.json at the root names the folder.
node-from-git: node-release
	rm -rf target/npm
	mkdir -p target/npm
	cp -R sdk-node/{dist,native.cjs,native.d.cts,*.node} target/npm
