<!-- The unit tests of clients/java. They are a separate project, so that they see only the packaged, public API. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId>
  <artifactId>tests</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>logcluster</groupId><artifactId>logcluster-grpc</artifactId><version>0.15.0</version></dependency>
    <dependency><groupId>org.junit.platform</groupId><artifactId>junit-platform-console-standalone</artifactId><version>6.1.3</version></dependency>
    <dependency>
      <groupId>com.google.googlejavaformat</groupId><artifactId>google-java-format</artifactId><version>2.0.0</version>
      <classifier>all-deps</classifier>
      <exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions>
    </dependency>
  </dependencies>
</project>
