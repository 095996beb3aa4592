# Rules for the Python SDK. The Makefile at the root includes this file.

.PHONY: python-dev python-release python-linters python-sync python-wheel

PYTHON_ENV := $(abspath $(TARGET))/python
IN_PYTHON_ENV := VIRTUAL_ENV=$(PYTHON_ENV) PATH=$(PYTHON_ENV)/bin:$$PATH
CARGO_LIBRARIES := $(abspath scripts/cargo-libraries)
# $(call maturin,COMMAND,PROFILE). The dev profile shares its crates with the server. The release profile shares them
# with the Node SDK, which is always built for an explicit target.
maturin = cd sdk-python && $(IN_PYTHON_ENV) \
	$(if $(filter dev,$2),CARGO=$(CARGO_LIBRARIES),CARGO_BUILD_TARGET=$(HOST)) maturin $1 --profile $2 --locked

# Virtual environment for the Python tools, in the target directory.
$(PYTHON_ENV)/ready: sdk-python/requirements-dev.txt | setup-python
	test -x $(PYTHON_ENV)/bin/python || $(PYTHON) -m venv $(PYTHON_ENV)
	$(PYTHON_ENV)/bin/$(PIP_INSTALL) -r $<
	touch $@

python-linters: $(PYTHON_ENV)/ready
	$(PYTHON_ENV)/bin/$(PIP_INSTALL) -r sdk-python/requirements-lint.txt

# Installs the Python SDK in place. Benchmarks use the release build.
python-dev python-release: python-%: setup $(PYTHON_ENV)/ready
	$(call maturin,develop --quiet,$*)

python-sync: python-linters ## generate folkmoot.sync from the asyncio client
	$(IN_PYTHON_ENV) python sdk-python/generate_sync.py

# An earlier wheel may have another tag in its name, and pip refuses to install two.
python-wheel: $(PYTHON_ENV)/ready ## build the Python package for this machine
	rm -f $(LOCAL_PACKAGES)/folkmoot-*.whl
	$(call maturin,build,$(PROFILE)) --out $(LOCAL_PACKAGES)
