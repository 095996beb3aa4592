# Rules for the SDKs for Java and Kotlin. The Makefile at the root includes this file.

.PHONY: jvm-dev jar

JVM := $(abspath $(TARGET))/jvm
# These programs run for seconds, too short for the optimising compiler to pay off.
JAVA_FLAGS := -XX:TieredStopAtLevel=1 -XX:+UseSerialGC
# A repository of their own, so that builds for tests do not replace a jar that the user has installed.
IN_MAVEN := MAVEN_OPTS='$(JAVA_FLAGS) -Dmaven.repo.local=$(abspath $(TARGET))/maven'
MAVEN := $(IN_MAVEN) mvn --batch-mode --no-transfer-progress -f sdk-jvm -Doutput=$(JVM) -Dbindings=$(BINDINGS)/kotlin

# Compiles the SDKs for Java and Kotlin with their tests, and writes the class path as arguments for `java`.
$(JVM)/arguments: $(BINDINGS)/kotlin sdk-jvm/pom.xml $(shell find sdk-jvm/src testkit/{jvm/src,member.sh})
	@scripts/setup jvm
	rm -rf $(JVM)
	$(MAVEN) --quiet -DskipTests package dependency:build-classpath -Dmdep.outputFile=$(JVM)/dependencies
	echo "-cp $(JVM)/classes:$(JVM)/test-classes:$$(cat $(JVM)/dependencies)" > $@

jvm-dev: setup-jvm $(JVM)/arguments

STARTER := $(abspath $(TARGET))/spring-boot-starter
STARTER_JAR := $(STARTER)/folkmoot-spring-boot-starter-$(VERSION).jar
STARTER_MAVEN := $(IN_MAVEN) mvn --batch-mode --no-transfer-progress -f sdk-jvm/spring-boot-starter -Doutput=$(STARTER)

$(STARTER_JAR): $(JVM)/arguments $(shell find sdk-jvm/spring-boot-starter/{pom.xml,src})
	$(MAVEN) --quiet install:install-file -Dfile=$(JVM)/folkmoot-$(VERSION).jar
	rm -rf $(STARTER)
	$(STARTER_MAVEN) --quiet -DskipTests package dependency:build-classpath -Dmdep.outputFile=$(STARTER)/dependencies

# Builds the jar for this machine and the starter, and installs them into the local Maven repository.
jar: $(JVM)/arguments $(STARTER_JAR) ## build the jars for this machine, and install them for Maven
	scripts/packages --profile $(PROFILE) --out $(LOCAL_PACKAGES) native jar starter
	mvn --batch-mode --quiet -f sdk-jvm install:install-file -Dfile=$(LOCAL_PACKAGES)/folkmoot-$(VERSION).jar
	mvn --batch-mode --quiet -f sdk-jvm install:install-file -Dfile=$(LOCAL_PACKAGES)/$(notdir $(STARTER_JAR))
