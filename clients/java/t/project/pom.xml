<?xml version="1.0" encoding="UTF-8"?>
<!-- A user's project, for ../packages.pl. It has neither Hikari nor Jackson. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <groupId>shop</groupId>
  <artifactId>shop</artifactId>
  <version>1</version>

  <properties>
    <maven.compiler.release>17</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
  </properties>

  <repositories>
    <repository>
      <id>pg-outbox</id>
      <url>file://${project.basedir}/pg-outbox-java</url>
    </repository>
  </repositories>

  <dependencies>
    <dependency>
      <groupId>pgoutbox</groupId>
      <artifactId>pg-outbox-core</artifactId>
      <version>${outbox.version}</version>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.14.1</version>
      </plugin>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.8.1</version>
      </plugin>
    </plugins>
  </build>
</project>
