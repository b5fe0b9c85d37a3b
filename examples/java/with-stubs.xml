<!-- Builds the stubs and the example together, without installing either: mvn -f with-stubs.xml package -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>logcluster</groupId>
  <artifactId>example-with-stubs</artifactId>
  <version>1-SNAPSHOT</version>
  <packaging>pom</packaging>
  <modules>
    <module>../../clients/java</module>
    <module>pom.xml</module>
  </modules>
</project>
