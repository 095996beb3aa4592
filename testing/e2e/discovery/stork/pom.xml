<?xml version="1.0" encoding="UTF-8"?>
<!-- The dependencies of Main.java. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>folkmoot</groupId>
  <artifactId>discovery-stork</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>io.smallrye.stork</groupId>
      <artifactId>stork-core</artifactId>
      <version>2.7.3</version>
    </dependency>
    <dependency>
      <groupId>io.smallrye.stork</groupId>
      <artifactId>stork-service-discovery-consul</artifactId>
      <version>2.7.3</version>
    </dependency>
    <dependency>
      <groupId>io.smallrye.stork</groupId>
      <artifactId>stork-service-registration-consul</artifactId>
      <version>2.7.3</version>
    </dependency>
    <dependency>
      <groupId>jakarta.enterprise</groupId>
      <artifactId>jakarta.enterprise.cdi-api</artifactId>
      <version>4.1.0</version>
    </dependency>
  </dependencies>
</project>
