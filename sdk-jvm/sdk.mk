# Rules for the SDKs for Java and Kotlin. The Makefile at the root includes this file.

.PHONY: jvm-dev jvm jvm-bench spring spring-boot4 jar

JVM := $(abspath $(TARGET))/jvm
# These programs run for seconds, too short for the optimising compiler to pay off.
JAVA_FLAGS := -XX:TieredStopAtLevel=1 -XX:+UseSerialGC
# A repository of their own, so that builds for tests do not replace a jar that the user has installed.
IN_MAVEN := MAVEN_OPTS='$(JAVA_FLAGS) -Dmaven.repo.local=$(abspath $(TARGET))/maven'
MAVEN := $(IN_MAVEN) mvn --batch-mode --no-transfer-progress -f sdk-jvm -Doutput=$(JVM) -Dbindings=$(BINDINGS)/kotlin
JAVA := java $(JAVA_FLAGS) @$(JVM)/arguments

# Compiles the SDKs for Java and Kotlin with their tests, and writes the class path as arguments for `java`.
$(JVM)/arguments: $(BINDINGS)/kotlin sdk-jvm/pom.xml $(shell find sdk-jvm/src testkit/{jvm/src,member.sh})
	@scripts/setup jvm
	rm -rf $(JVM)
	$(MAVEN) --quiet -DskipTests package dependency:build-classpath -Dmdep.outputFile=$(JVM)/dependencies
	echo "-cp $(JVM)/classes:$(JVM)/test-classes:$$(cat $(JVM)/dependencies)" > $@

jvm-dev: ffi-dev $(JVM)/arguments

# Tests of the SDKs for Java and Kotlin. They need Java 21 for virtual threads; the scenarios run on the default Java.
# The large heap keeps the garbage collector from ending sessions that a cancelled call has leaked.
jvm: tools jvm-dev ## test the SDKs for Java and Kotlin
	java=$$(scripts/setup which-java) && \
		$(WITH_LIBRARY) $(MAVEN) -Djvm="$$java" -DargLine='$(JAVA_FLAGS) -Xmn1g' $(ARGS) surefire:test

STARTER := $(abspath $(TARGET))/spring-boot-starter
STARTER_JAR := $(STARTER)/folkmoot-spring-boot-starter-$(VERSION).jar
STARTER_MAVEN := $(IN_MAVEN) mvn --batch-mode --no-transfer-progress -f sdk-jvm/spring-boot-starter -Doutput=$(STARTER)

$(STARTER_JAR): $(JVM)/arguments $(shell find sdk-jvm/spring-boot-starter/{pom.xml,src})
	$(MAVEN) --quiet install:install-file -Dfile=$(JVM)/folkmoot-$(VERSION).jar
	rm -rf $(STARTER)
	$(STARTER_MAVEN) --quiet -DskipTests package dependency:build-classpath -Dmdep.outputFile=$(STARTER)/dependencies

spring: tools ffi-dev $(STARTER_JAR) ## test the starter with Spring Boot 3 (spring-boot4 for Boot 4)
	$(WITH_LIBRARY) $(STARTER_MAVEN) -DargLine='$(JAVA_FLAGS)' $(ARGS) surefire:test

spring-boot4:
	$(MAKE) spring ARGS='-Pboot4 $(ARGS)'

# Compares the puts per second with jetcd, against a running server: `make jvm-bench ENDPOINT=host:port`.
jvm-bench: jar
	mvn --batch-mode --quiet -f testing/compat/jetcd dependency:build-classpath -Dmdep.outputFile=$(JVM)/jetcd
	java -cp $(LOCAL_PACKAGES)/folkmoot-$(VERSION).jar:$$(cat $(JVM)/dependencies):$$(cat $(JVM)/jetcd) \
		sdk-jvm/bench/Puts.java $(ENDPOINT)

# Builds the jar for this machine and the starter, and installs them into the local Maven repository.
jar: $(JVM)/arguments $(STARTER_JAR) ## build the jars for this machine, and install them for Maven
	scripts/packages --profile $(PROFILE) --out $(LOCAL_PACKAGES) native jar starter
	mvn --batch-mode --quiet -f sdk-jvm install:install-file -Dfile=$(LOCAL_PACKAGES)/folkmoot-$(VERSION).jar
	mvn --batch-mode --quiet -f sdk-jvm install:install-file -Dfile=$(LOCAL_PACKAGES)/$(notdir $(STARTER_JAR))
