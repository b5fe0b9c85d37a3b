package logcluster.test;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.Int64Value;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpHandler;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.math.BigInteger;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
import logcluster.client.SchemaRegistry;
import logcluster.client.Subject;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class CodecTest {
  private static final String PREFIX = "\0\0\0\0\7";
  private static final Subject SUBJECT = Subject.ofTopic("t");
  private final List<HttpServer> servers = new ArrayList<>();

  record Sample(long id, int count, double ratio, Float small, double[] values, Object any) {}

  private static <T> T decode(Codec<T> codec, String data) throws IOException {
    return codec.decoder().apply(data.getBytes(UTF_8));
  }

  private static void assertUndecodable(Codec<?> codec, String data, String reason) {
    String message = assertThrows(IOException.class, () -> decode(codec, data)).getMessage();
    assertTrue(message.contains(reason), message);
  }

  @Test
  void jsonNeverRoundsALargeInteger() throws IOException {
    assertEquals(
        Map.of("a", List.of(9007199254740993L, new BigInteger("18446744073709551615"))),
        decode(Codec.json(Object.class), "{\"a\":[9007199254740993,18446744073709551615]}"));
    assertArrayEquals(
        new double[] {0x1p60, 0x1p60, 0x1p60},
        decode(
            Codec.json(double[].class),
            "[1152921504606846976,1152921504606847000,1.152921504606847e18]"));
    var codec = Codec.json(Sample.class);
    assertUndecodable(codec, "{\"ratio\":9007199254740993}", "would round");
    assertUndecodable(codec, "{\"small\":-9007199254740993}", "would round");
    assertUndecodable(codec, "{\"values\":[1,9007199254740993]}", "would round");
    assertUndecodable(codec, "{\"count\":9007199254740993}", "out of range");
    assertUndecodable(codec, "{\"id\":18446744073709551615}", "out of range");
    assertUndecodable(codec, "{\"id\":9007199254740993.0}", "Floating-point");
  }

  @Test
  void codecsRefuseOtherFramingsAndMessages() throws IOException {
    var plain = Codec.protobuf(Int64Value.getDefaultInstance());
    var value = Int64Value.of(Long.MIN_VALUE);
    assertEquals(value, plain.decoder().apply(plain.encoder().apply(value)));
    assertUndecodable(plain, PREFIX + "\0", "registry codec");
    assertUndecodable(Codec.json(Integer.class), PREFIX + "1", "registry codec");
    assertUndecodable(SchemaRegistry.jsonReader(Integer.class), "123456", "without a registry");

    var reader = SchemaRegistry.protobufReader(Int64Value.getDefaultInstance());
    assertEquals(Int64Value.of(5), decode(reader, PREFIX + "\2\4\10\5"));
    assertUndecodable(reader, PREFIX + "\2\6\10\5", "message [3]");
    for (String rest : List.of("", "{}", "\2")) {
      assertUndecodable(reader, PREFIX + rest, "not Protobuf");
    }
    assertThrows(IOException.class, () -> reader.encoder().apply(value));
  }

  private String serve(HttpHandler handler) throws IOException {
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    servers.add(server);
    server.createContext("/", handler);
    server.start();
    return "http://127.0.0.1:" + server.getAddress().getPort();
  }

  private static void respond(HttpExchange exchange, int status, String body) throws IOException {
    exchange.getRequestBody().readAllBytes();
    exchange.getResponseHeaders().set("Location", "/elsewhere");
    exchange.sendResponseHeaders(status, body.length());
    exchange.getResponseBody().write(body.getBytes(UTF_8));
    exchange.close();
  }

  @AfterEach
  void stopServers() {
    servers.forEach(server -> server.stop(0));
  }

  @Test
  void aRequestPassesAFrozenAddressAndAFailureWithThePasswordOfTheMoment(@TempDir Path folder)
      throws IOException {
    Path file = Files.writeString(folder.resolve("password"), "old \r\n");
    var logins = new CopyOnWriteArrayList<String>();
    String working =
        serve(exchange -> {
          String login = exchange.getRequestHeaders().getFirst("Authorization").split(" ")[1];
          logins.add(new String(Base64.getDecoder().decode(login), UTF_8));
          Files.writeString(file, "new");
          respond(exchange, logins.size() == 1 ? 503 : 200, "{\"id\":7,\"schemaType\":\"JSON\"}");
        });
    var registry =
        new SchemaRegistry(
            working + "/, " + serve(exchange -> {}),
            o -> o.user("app", file).timeout(Duration.ofSeconds(10)));
    assertEquals(
        PREFIX + "1", new String(registry.json(SUBJECT, Integer.class).encoder().apply(1), UTF_8));
    assertEquals(List.of("app:old ", "app:new"), logins);
  }

  private static String errorOf(SchemaRegistry registry) {
    return assertThrows(
            LogClusterException.class, () -> registry.json(SUBJECT, Integer.class, "{}"))
        .name();
  }

  private String errorOf(int status, String body) throws IOException {
    return errorOf(new SchemaRegistry(serve(exchange -> respond(exchange, status, body))));
  }

  @Test
  void responsesBecomeErrors() throws IOException {
    assertEquals(SchemaRegistry.INCOMPATIBLE_SCHEMA, errorOf(409, "{}"));
    assertEquals(SchemaRegistry.ACCESS_DENIED, errorOf(401, "{}"));
    assertEquals(SchemaRegistry.SCHEMA_NOT_FOUND, errorOf(404, "{\"error_code\":40401}"));
    assertEquals(SchemaRegistry.REFUSED, errorOf(404, "<html>"));
    assertEquals(SchemaRegistry.REFUSED, errorOf(307, "{}"));
    assertEquals(SchemaRegistry.REFUSED, errorOf(200, "{}"));
    var frozen = new SchemaRegistry(serve(exchange -> {}), o -> o.timeout(Duration.ofMillis(50)));
    assertEquals(SchemaRegistry.UNAVAILABLE, errorOf(frozen));
  }

  @Test
  void badSettingsAreRefusedBeforeAnyRequest() {
    for (String url :
        List.of(
            "",
            "127.0.0.1:7077",
            "http://a:b@127.0.0.1",
            "http://127.0.0.1?x",
            "http://registry.invalid")) {
      assertThrows(
          IllegalArgumentException.class,
          () -> new SchemaRegistry(url, o -> o.user("app", "secret")));
    }
    new SchemaRegistry("http://schema_registry.invalid:7077");
  }
}
