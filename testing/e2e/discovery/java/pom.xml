<?xml version="1.0" encoding="UTF-8"?>
<!-- The dependencies of Main.java. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>folkmoot</groupId>
  <artifactId>discovery-java</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>io.grpc</groupId>
      <artifactId>grpc-xds</artifactId>
      <version>1.85.1</version>
    </dependency>
  </dependencies>
</project>
