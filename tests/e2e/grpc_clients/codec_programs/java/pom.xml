<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId>
  <artifactId>exchange</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>logcluster</groupId><artifactId>logcluster-grpc</artifactId><version>0.15.0</version></dependency>
  </dependencies>
</project>
