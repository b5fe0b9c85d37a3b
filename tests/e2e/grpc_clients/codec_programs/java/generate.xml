<!-- Runs protoc, because the one in grpcio-tools cannot generate Java. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId>
  <artifactId>generate</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>com.google.protobuf</groupId><artifactId>protobuf-java</artifactId><version>4.37.1</version></dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin>
        <groupId>io.github.ascopes</groupId>
        <artifactId>protobuf-maven-plugin</artifactId>
        <version>5.1.14</version>
        <configuration>
          <protoc>4.37.1</protoc>
          <sourceDirectories><sourceDirectory>${project.basedir}/../proto</sourceDirectory></sourceDirectories>
          <outputDirectory>${project.basedir}/src/main/java</outputDirectory>
        </configuration>
        <executions><execution><goals><goal>generate</goal></goals></execution></executions>
      </plugin>
    </plugins>
  </build>
</project>
