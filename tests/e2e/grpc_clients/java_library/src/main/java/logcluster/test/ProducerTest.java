package logcluster.test;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.MessagingServiceGrpc.getOpenProducerMethod;
import static logcluster.v1.MessagingServiceGrpc.getSendMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Deadline;
import io.grpc.Status;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.logging.Logger;
import java.util.stream.LongStream;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
import logcluster.client.Producer;
import logcluster.v1.OpenProducerRequest;
import logcluster.v1.OpenProducerResponse;
import logcluster.v1.OutgoingRecord;
import logcluster.v1.SendRequest;
import logcluster.v1.SendResponse;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

class ProducerTest extends FakeBroker {
  private static final byte[] VALUE = {1};
  private Producer<byte[]> producer;

  @BeforeEach
  void open() throws Exception {
    var opening = async(() -> client.producer("t", Codec.bytes()));
    grant("first");
    producer = opening.get();
  }

  private OpenProducerRequest grant(String token) throws Exception {
    var call = take(getOpenProducerMethod());
    call.reply(OpenProducerResponse.newBuilder().setToken(bytes(token)).build());
    return call.request;
  }

  private static SendResponse stored(long... offsets) {
    var response = SendResponse.newBuilder().setToken(bytes("next"));
    LongStream.of(offsets).forEach(offset -> response.addPartitions(0).addOffsets(offset));
    return response.build();
  }

  private Call<SendRequest, SendResponse> inFlight() throws Exception {
    producer.send(null, VALUE);
    return take(getSendMethod());
  }

  @Test
  void aRetryHasTheSameRecordsAndAnAbandonedTokenIsReplaced() throws Exception {
    var failing = producer.send(null, VALUE);
    var first = take(getSendMethod());
    producer.send(null, VALUE);
    first.end(Status.UNAVAILABLE);
    var second = take(getSendMethod());
    assertEquals(first.request.getRecordsList(), second.request.getRecordsList());
    assertTrue(second.request.getIsRetry() && !first.request.getIsRetry());
    second.refuse("TopicAuthorizationFailed", false);
    assertFalse(errorOf(failing).isDefinite());
    assertEquals(bytes("first"), grant("fresh").getAbandonedToken());
    var third = take(getSendMethod());
    assertEquals(bytes("fresh"), third.request.getToken());
    third.reply(stored(0));
    assertThrows(LogClusterException.class, producer::flush);
    producer.flush();
  }

  @Test
  void theRestOfAPartialResponseFollowsWithinTheQuota() throws Exception {
    var first = inFlight();
    var reused = new byte[1];
    for (reused[0] = 'a'; reused[0] <= 'c'; reused[0]++) {
      producer.send(null, reused);
    }
    first.reply(stored(0));
    take(getSendMethod()).reply(stored());
    var partial = take(getSendMethod());
    var throttle = Deadline.after(190, MILLISECONDS);
    partial.reply(stored(1).toBuilder().setThrottleMs(200).setMaxBytes(1).build());
    var rest = take(getSendMethod()).request.getRecordsList();
    assertEquals(List.of(bytes("b")), rest.stream().map(OutgoingRecord::getValue).toList());
    assertTrue(throttle.isExpired());
  }

  @Test
  void aCallbackMaySendIntoAFullBufferAndCloseTheClientButNotFlush() throws Exception {
    var callback =
        producer
            .send(null, VALUE)
            .thenRun(
                () -> {
                  producer.send(null, VALUE);
                  assertThrows(IllegalStateException.class, producer::flush);
                  client.close();
                });
    var first = take(getSendMethod());
    for (int i = 0; i < 16; i++) {
      producer.send(null, new byte[2 << 20]);
    }
    first.reply(stored(0));
    callback.get();
  }

  @Test
  void closeWaitsForRecordsAndCallbacksDespiteAnInterrupt() throws Exception {
    var gate = new CompletableFuture<Void>();
    producer.send(null, VALUE).thenRun(gate::join);
    var closing =
        async(
            () -> {
              Thread.currentThread().interrupt();
              assertThrows(CancellationException.class, producer::flush);
              client.close();
              return Thread.interrupted();
            });
    take(getSendMethod()).reply(stored(0));
    assertWaiting(closing);
    gate.complete(null);
    assertTrue(closing.get());
  }

  @Test
  void aFullBufferBlocksUntilRecordsAreConfirmed() throws Exception {
    for (int i = 0; i < 16; i++) {
      producer.send(null, new byte[2 << 20]);
    }
    var blocked = async(() -> producer.send(null, VALUE));
    assertWaiting(blocked);
    take(getSendMethod()).reply(stored(0));
    blocked.get();
  }

  @Test
  void aRecordThatWasNeverSentFailsDefinitely() throws Exception {
    inFlight().end(Status.DATA_LOSS);
    var unsent = producer.send(null, VALUE);
    take(getOpenProducerMethod()).end(Status.DATA_LOSS);
    assertTrue(errorOf(unsent).isDefinite());
  }

  @Test
  void closeLetsCallbacksSendToOtherProducers() throws Exception {
    var older = producer;
    open();
    var chain = producer.send(null, VALUE).thenCompose(stored -> older.send(null, VALUE));
    var closing = background(client::close);
    assertWaiting(closing);
    take(getSendMethod()).reply(stored(0));
    take(getSendMethod()).reply(stored(1));
    closing.get();
    assertEquals(1, chain.get().offset());
  }

  @Test
  void closeReportsASendThatACallbackCouldNotMake() throws Exception {
    var closed = producer;
    closed.close();
    open();
    producer.send(null, VALUE).thenRun(() -> closed.send(null, VALUE));
    take(getSendMethod()).reply(stored(0));
    assertThrows(LogClusterException.class, client::close);
  }

  @Test
  void aCloseInACallbackLeavesItsFailureToTheNext() throws Exception {
    var warned = new CompletableFuture<Void>();
    var logger = Logger.getLogger("logcluster.client");
    logger.setFilter(
        entry -> String.valueOf(entry.getThrown()).contains("8 MiB") && warned.complete(null));
    producer.send(null, new byte[9 << 20]);
    producer.send(null, VALUE).thenRun(client::close);
    take(getSendMethod()).reply(stored(0));
    warned.get();
    logger.setFilter(null);
    assertThrows(LogClusterException.class, client::close);
    client.close();
  }
}
