# Rules for the test fixtures of docs/testing.md. The Makefile at the root includes this file. The fixture for Rust is
# a crate of the workspace, and `make deadlines` tests it.

.PHONY: testkit testkit-lint testkit-packages

TESTKIT := $(abspath $(TARGET))/testkit
TESTKIT_PACKAGES := $(abspath $(TARGET))/testkit-packages
# The oldest supported JUnit, 5.10, with its launcher.
JUNIT_PLATFORM := 1.10.5
JUNIT := $(TESTKIT)/junit-platform-console-standalone-$(JUNIT_PLATFORM).jar
TESTKIT_CLASS_PATH = $(JUNIT):$(JVM)/classes:$$(tr : '\n' < $(JVM)/dependencies | grep -v /org/junit/ | paste -sd : -)
CHECK_TESTKIT = $(IN_NODE) FOLKMOOT_LIBRARY=$(LIBRARY) $(PYTHON_ENV)/bin/python testkit/check \
	--class-path $(TESTKIT_CLASS_PATH)

$(JUNIT): | $(JVM)/arguments
	$(MAVEN) --quiet dependency:copy -DoutputDirectory=$(TESTKIT) \
		-Dartifact=org.junit.platform:junit-platform-console-standalone:$(JUNIT_PLATFORM)

$(TESTKIT)/classes: $(shell find testkit/jvm/src -name '*.java') $(JVM)/arguments $(JUNIT)
	rm -rf $@ $@.new
	javac --release 17 -Xlint:all -Werror -cp $(TESTKIT_CLASS_PATH) -d $@.new $(filter %.java,$^)
	mv $@.new $@

testkit-lint: python-dev node-dev
	cd testkit/python && export $(IN_PYTHON_ENV) && ruff format --check --quiet . && ruff check --quiet . && mypy --strict .
	cd sdk-node && $(IN_NODE) node_modules/.bin/biome ci --config-path=. ../testkit/node ../deploy/cli

# These packages have no server, because its compression takes longer than the tests.
testkit: tools testkit-lint jvm-dev $(TESTKIT)/classes ## test the fixtures for pytest, Node and JUnit
	rm -rf $(TESTKIT)/packages
	$(IN_NODE) scripts/packages --out $(TESTKIT)/packages testkit
	$(CHECK_TESTKIT) --binary $(FOLKMOOT) $(TESTKIT)/packages

# With an empty BINARY, the folder must already have a server for this machine.
testkit-packages: python-dev node-dev jvm-dev $(TESTKIT)/classes ## package the fixtures with the binary that was built last
	$(IN_NODE) scripts/packages --out $(TESTKIT_PACKAGES) $(if $(BINARY),--binary '$(BINARY)' server) cli testkit
	$(CHECK_TESTKIT) $(TESTKIT_PACKAGES)
