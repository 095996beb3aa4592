# Rules for the Python SDK. The Makefile at the root includes this file.

.PHONY: python-dev python-optimised python python-sync python-lint python-test python-wheel python-bench

PYTHON_ENV := $(abspath $(TARGET))/python
IN_PYTHON_ENV := VIRTUAL_ENV=$(PYTHON_ENV) PATH=$(PYTHON_ENV)/bin:$$PATH
CARGO_LIBRARIES := $(abspath scripts/cargo-libraries)
# $(call maturin,COMMAND,PROFILE). The release profile shares its crates with the server. The client profile shares them
# with the Node SDK, which is always built for an explicit target.
maturin = cd sdk-python && $(IN_PYTHON_ENV) \
	$(if $(filter release,$2),CARGO=$(CARGO_LIBRARIES),CARGO_BUILD_TARGET=$(HOST)) maturin $1 --profile $2 --locked

# Virtual environment for the Python tools, in the target directory.
$(PYTHON_ENV)/ready: sdk-python/requirements-dev.txt
	test -x $(PYTHON_ENV)/bin/python || $(PYTHON) -m venv $(PYTHON_ENV)
	$(PYTHON_ENV)/bin/pip install --quiet --disable-pip-version-check -r $<
	touch $@

# Installs the Python SDK in place.
python-dev: $(PYTHON_ENV)/ready
	$(if $(CLIENTS_READY),@:,$(call maturin,develop --quiet,release))

# The same with the profile of the wheel, for benchmarks.
python-optimised: $(PYTHON_ENV)/ready
	$(call maturin,develop --quiet,client)

python: python-lint python-test ## check and test the Python SDK

# Generates folkmoot.sync from the asyncio client.
python-sync: $(PYTHON_ENV)/ready
	$(IN_PYTHON_ENV) python sdk-python/generate_sync.py

python-lint: python-dev
	$(IN_PYTHON_ENV) python sdk-python/generate_sync.py --check
	cd sdk-python && $(IN_PYTHON_ENV) ruff format --check --quiet . && $(IN_PYTHON_ENV) ruff check --quiet .
	cd sdk-python && $(IN_PYTHON_ENV) mypy && $(IN_PYTHON_ENV) pyright

python-test: tools python-dev
	cd sdk-python && FOLKMOOT_BINARY=$(abspath $(FOLKMOOT)) $(IN_PYTHON_ENV) python -X faulthandler -m pytest -q

python-wheel: $(PYTHON_ENV)/ready ## build the Python package for this machine
	$(call maturin,build,$(PROFILE)) --out $(LOCAL_PACKAGES)

# Compares the puts per second with aetcd, against a running server: `make python-bench ENDPOINT=host:port`.
python-bench: python-optimised
	$(IN_PYTHON_ENV) pip install --quiet aetcd
	cd sdk-python && $(IN_PYTHON_ENV) python bench/puts.py $(ENDPOINT)
