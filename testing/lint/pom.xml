<?xml version="1.0" encoding="UTF-8"?>
<!-- Pins the linters for Java and Kotlin. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>io.folkmoot</groupId>
  <artifactId>linters</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <dependencies>
    <!-- Version 13 needs Java 21. -->
    <dependency>
      <groupId>com.puppycrawl.tools</groupId>
      <artifactId>checkstyle</artifactId>
      <version>12.3.1</version>
      <!-- ktlint needs its own logger. -->
      <exclusions>
        <exclusion><groupId>org.slf4j</groupId><artifactId>*</artifactId></exclusion>
      </exclusions>
    </dependency>
    <dependency>
      <groupId>com.pinterest.ktlint</groupId>
      <artifactId>ktlint-cli</artifactId>
      <version>1.8.0</version>
    </dependency>
  </dependencies>
</project>
