package logcluster.test;

import static java.nio.charset.StandardCharsets.UTF_8;
import static logcluster.v1.AuthenticationServiceGrpc.getWhoAmIMethod;
import static logcluster.v1.MessagingServiceGrpc.getOpenProducerMethod;
import static logcluster.v1.MessagingServiceGrpc.getTransactMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Context;
import io.grpc.Status;
import java.io.IOException;
import java.time.Instant;
import java.util.List;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.v1.TransactRequest;
import logcluster.v1.WhoAmIResponse;
import org.junit.jupiter.api.Test;

class ClientTest extends FakeBroker {
  record Event(long id, Instant at) {}

  @Test
  void malformedAddressesAreRefused() {
    for (String bad :
        List.of(
            "",
            address + ",localhost",
            address + ",http://" + address,
            address + "0",
            address + ",")) {
      assertThrows(IllegalArgumentException.class, () -> Client.connect(bad));
    }
  }

  @Test
  void credentialsNeedTlsUnlessEveryAddressIsKnownAsLoopback() {
    // This is the fake broker too, in a notation that the client does not know.
    String both = address + "," + address.replace("127.0.0.1", "[::ffff:127.0.0.1]");
    assertThrows(
        IllegalArgumentException.class, () -> Client.connect(both, o -> o.user("ada", "secret")));
  }

  @Test
  void connectOutlastsAnAttemptThatUsesAllOfItsFiveSeconds() throws Exception {
    var connecting = async(() -> Client.connect(address));
    take(getWhoAmIMethod());
    take(getWhoAmIMethod()).reply(WhoAmIResponse.getDefaultInstance());
    connecting.get().close();
  }

  @Test
  void aCallDoesNotInheritTheCancellationOfTheApplicationsOwnGrpcHandler() throws Exception {
    var handler = Context.ROOT.withCancellation();
    handler.cancel(null);
    var committing = background(handler.wrap(() -> client.transact(List.of())));
    take(getTransactMethod()).reply(outcome("COMMITTED"));
    committing.get();
  }

  @Test
  void transactionsUseTheConfiguredPrefix() throws Exception {
    try (var other = connect(options -> options.transactionalIdPrefix("shop."))) {
      background(() -> other.transact(List.of()));
      assertEquals("shop.", take(getTransactMethod()).request.getTransactionalIdPrefix());
    }
  }

  @Test
  void anOldBrokerIsExplained() throws Exception {
    var opening = async(() -> client.producer("t", Codec.string()));
    take(getOpenProducerMethod()).end(Status.UNIMPLEMENTED);
    assertTrue(errorOf(opening).hint().contains("0.14"));
  }

  @Test
  void onlyAFaultyBrokerCausesANewConnection() throws Exception {
    background(() -> client.transact(List.of()));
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
    var first = background(() -> client.transact(List.of()));
    take(getTransactMethod()).end(Status.UNAVAILABLE);
    take(getTransactMethod()).reply(outcome("REPEAT"));
    var call = take(getTransactMethod());
    assertEquals(TransactRequest.newBuilder().setToken(bytes("REPEAT")).build(), call.request);
    call.reply(outcome("COMMITTED"));
    first.get();
    for (String token : List.of("COMMITTED", "")) {
      var next = background(() -> client.transact(List.of()));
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
        new String(codec.encoder().apply(new Event(1, Instant.EPOCH)), UTF_8));
    assertEquals(new Event(1, null), codec.decoder().apply("{\"id\":1,\"new\":2}".getBytes(UTF_8)));
    for (String bad : List.of("", "{} {}", "{\"id\":1.5}")) {
      assertThrows(IOException.class, () -> codec.decoder().apply(bad.getBytes(UTF_8)));
    }
    assertThrows(IOException.class, () -> Codec.string().decoder().apply(new byte[] {-1}));
  }
}
