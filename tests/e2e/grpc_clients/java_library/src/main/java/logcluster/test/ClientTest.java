package logcluster.test;

import static java.nio.charset.StandardCharsets.UTF_8;
import static logcluster.v1.AuthenticationServiceGrpc.getWhoAmIMethod;
import static logcluster.v1.MessagingServiceGrpc.getCreateTopicMethod;
import static logcluster.v1.MessagingServiceGrpc.getDescribeLagMethod;
import static logcluster.v1.MessagingServiceGrpc.getOpenProducerMethod;
import static logcluster.v1.MessagingServiceGrpc.getTransactMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Context;
import io.grpc.Status;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.v1.DescribeLagResponse;
import logcluster.v1.TransactRequest;
import logcluster.v1.WhoAmIResponse;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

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
    assertTrue(errorOf(opening).hint().contains("0.15"));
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

  @Test
  void loadKeepsTheConnection() throws Exception {
    background(() -> client.transact(List.of()));
    var first = take(getTransactMethod());
    first.end(Status.CANCELLED);
    take(getTransactMethod()).end(Status.RESOURCE_EXHAUSTED);
    take(getTransactMethod()).refuse("Overloaded", true);
    assertEquals(first.peer, take(getTransactMethod()).peer);
  }

  @Test
  void onlyALimitedNumberOfCallsRunAtOnce() throws Exception {
    var answered = new AtomicInteger();
    for (int i = 0; i < 300; i++) {
      async(() -> client.lag("g")).thenRun(answered::incrementAndGet);
    }
    var calls = new ArrayList<Call<?, ?>>();
    while (calls.size() < 256) {
      calls.add(take(getDescribeLagMethod()));
    }
    Thread.sleep(200);
    // On a slow machine, the first calls may have timed out and made room.
    assertTrue(
        !wasCalled(getDescribeLagMethod()) || calls.stream().anyMatch(c -> c.cancelled.isDone()));
    var response = DescribeLagResponse.getDefaultInstance();
    calls.forEach(call -> call.end(Status.CANCELLED));
    answerUntil(() -> answered.get() == 300, getDescribeLagMethod(), response);
  }

  @Test
  void aRefusedPasswordIsReadAgainAndNotTriedByEveryCall(@TempDir Path folder) throws Exception {
    var file = Files.writeString(folder.resolve("password"), "old\n");
    client = connect(options -> options.user("ada", file));
    background(() -> client.transact(List.of()));
    take(getTransactMethod()).refuse("AuthenticationFailed", false);
    Thread.sleep(100);
    for (int i = 0; i < 20; i++) {
      async(() -> client.lag("g"));
    }
    Thread.sleep(200);
    Files.writeString(file, " new \r\nignored");
    int stale = 0;
    String renewed = "Basic " + Base64.getEncoder().encodeToString("ada: new ".getBytes(UTF_8));
    while (!take(getDescribeLagMethod()).authorization.equals(renewed)) {
      stale++;
    }
    assertTrue(stale < 10);
  }

  @Test
  void aWrongPasswordFailsTheConnectionAtOnce() throws Exception {
    var connecting = async(() -> Client.connect(address, o -> o.user("ada", () -> "wrong")));
    take(getWhoAmIMethod()).refuse("AuthenticationFailed", false);
    assertFalse(errorOf(connecting).isRetriable());
  }

  @Test
  void aTopicIsCreatedAsARetryOnlyIfAnAttemptMayHaveSucceeded() throws Exception {
    async(() -> client.createTopic("t", topic -> topic.setPartitions(3)));
    take(getCreateTopicMethod()).refuse("NotController", true);
    var second = take(getCreateTopicMethod());
    assertFalse(second.request.getIsRetry());
    second.end(Status.UNAVAILABLE);
    assertTrue(take(getCreateTopicMethod()).request.getIsRetry());
  }

  static final class Connecting {
    public static void main(String[] args) {
      // Each client starts with a random IP address of the name.
      for (int i = 0; i < 8; i++) {
        Client.connect(args[0]).close();
      }
    }
  }

  @Test
  void aNameMayHaveAnUnderscoreAndAFailingAddress(@TempDir Path folder) throws Exception {
    var hosts = folder.resolve("hosts");
    Files.writeString(hosts, "127.0.0.2 log_broker\n127.0.0.1 log_broker localhost\n");
    int port = Integer.parseInt(address.split(":")[1]);
    try (var failing = new ServerSocket(port, 10, InetAddress.getByName("127.0.0.2"))) {
      background(() -> hangUp(failing));
      var process =
          java("-Djdk.net.hosts.file=" + hosts, Connecting.class.getName(), "log_broker:" + port);
      try {
        authenticateUntil(() -> !process.isAlive());
        assertEquals(0, process.exitValue());
      } finally {
        process.destroyForcibly();
      }
    }
  }

  private static void hangUp(ServerSocket listener) {
    try {
      while (true) {
        listener.accept().close();
      }
    } catch (IOException closed) {
      // The test has ended.
    }
  }
}
