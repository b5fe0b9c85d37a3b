package logcluster.test;

import static java.nio.charset.StandardCharsets.UTF_8;
import static logcluster.v1.MessagingServiceGrpc.getOpenProducerMethod;
import static logcluster.v1.MessagingServiceGrpc.getTransactMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.util.List;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.v1.TransactRequest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class ClientTest extends FakeBroker {
  record Event(long id, Instant at) {}

  @Test
  void malformedAddressesAreRefused() {
    for (String bad :
        List.of("", "localhost", "http://localhost:1", "localhost:99999", address + ",")) {
      assertThrows(IllegalArgumentException.class, () -> Client.builder(bad));
    }
  }

  @Test
  void credentialsNeedTlsUnlessEveryAddressIsKnownAsLoopback() {
    // This is the fake broker too, in a notation that the client does not know.
    var builder = Client.builder(address, address.replace("127.0.0.1", "[::ffff:127.0.0.1]"));
    assertThrows(IllegalArgumentException.class, builder.user("ada", "secret")::connect);
  }

  @Test
  void aKeyInAnotherFormatIsExplained(@TempDir Path directory) throws Exception {
    var key = Files.writeString(directory.resolve("key"), "BEGIN EC PRIVATE KEY");
    var builder = Client.builder(address).clientCertificate(key, key);
    var error = assertThrows(IllegalArgumentException.class, builder::connect);
    assertTrue(error.getMessage().contains("openssl pkcs8"));
  }

  @Test
  void anOldBrokerIsExplained() throws Exception {
    var opening = async(() -> client.producer("t", Codec.string()));
    take(getOpenProducerMethod()).end(Status.UNIMPLEMENTED);
    assertTrue(errorOf(opening).hint().contains("0.14"));
  }

  @Test
  void onlyAFaultyBrokerCausesANewConnection() throws Exception {
    background(() -> client.transact(tx -> {}));
    var call = take(getTransactMethod());
    for (String name :
        List.of("RequestTimedOut", "NotReady", "BrokerNotAvailable", "Disconnected")) {
      var before = call.peer;
      call.refuse(name, true);
      call = take(getTransactMethod());
      assertEquals(name.equals("RequestTimedOut"), call.peer.equals(before));
    }
  }

  @Test
  void aTransactionTokenIsReusedOnlyAfterAResponse() throws Exception {
    var first = background(() -> client.transact(tx -> {}));
    take(getTransactMethod()).end(Status.UNAVAILABLE);
    take(getTransactMethod()).reply(outcome("REPEAT"));
    var call = take(getTransactMethod());
    assertEquals(TransactRequest.newBuilder().setToken(bytes("REPEAT")).build(), call.request);
    call.reply(outcome("COMMITTED"));
    first.get();
    for (String token : List.of("COMMITTED", "")) {
      var next = background(() -> client.transact(tx -> {}));
      call = take(getTransactMethod());
      assertEquals(bytes(token), call.request.getToken());
      call.end(Status.DATA_LOSS);
      assertFalse(errorOf(next).isDefinite());
    }
  }

  @Test
  void codecsAcceptNewFieldsButNoDamage() throws Exception {
    var codec = Codec.json(Event.class);
    assertEquals(
        "{\"id\":1,\"at\":\"1970-01-01T00:00:00Z\"}",
        new String(codec.encode(new Event(1, Instant.EPOCH)), UTF_8));
    assertEquals(new Event(1, null), codec.decode("{\"id\":1,\"new\":2}".getBytes(UTF_8)));
    for (String bad : List.of("", "{} {}", "{\"id\":1.5}")) {
      assertThrows(IOException.class, () -> codec.decode(bad.getBytes(UTF_8)));
    }
    assertThrows(IOException.class, () -> Codec.string().decode(new byte[] {-1}));
  }
}
