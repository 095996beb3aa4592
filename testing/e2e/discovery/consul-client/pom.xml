<?xml version="1.0" encoding="UTF-8"?>
<!-- The dependencies of Main.java. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>folkmoot</groupId>
  <artifactId>discovery-consul-client</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>com.orbitz.consul</groupId>
      <artifactId>consul-client</artifactId>
      <version>1.5.3</version>
    </dependency>
  </dependencies>
</project>
