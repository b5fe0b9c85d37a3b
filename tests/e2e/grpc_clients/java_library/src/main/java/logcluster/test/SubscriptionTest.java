package logcluster.test;

import static logcluster.v1.MessagingServiceGrpc.getSubscribeMethod;
import static logcluster.v1.MessagingServiceGrpc.getTransactMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import java.time.Duration;
import java.util.Base64;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.LongStream;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
import logcluster.client.Message;
import logcluster.client.Subscription;
import logcluster.v1.Acknowledgement;
import logcluster.v1.PartitionRecords;
import logcluster.v1.SubscribeRequest;
import logcluster.v1.SubscribeResponse;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

class SubscriptionTest extends FakeBroker {
  private Subscription<String> subscription;
  private Call<SubscribeRequest, SubscribeResponse> stream;

  @BeforeEach
  void open() throws Exception {
    var opening = async(client.subscription("t", Codec.string()).group("g")::open);
    accept(0, 1, 2);
    subscription = opening.get();
  }

  private void accept(long... offsets) throws Exception {
    stream = take(getSubscribeMethod());
    var partition = PartitionRecords.newBuilder().setTopic("t");
    LongStream.of(offsets).forEach(offset -> partition.addRecords(record(offset)));
    stream.rpc.sendMessage(SubscribeResponse.newBuilder().addPartitions(partition).build());
  }

  private List<Message<String>> poll(int count) {
    return subscription.poll(count, Duration.ofMinutes(1));
  }

  private static List<Long> acknowledged(Collection<SubscribeRequest> requests) {
    return requests.stream()
        .flatMap(request -> request.getAcknowledgementsList().stream())
        .map(Acknowledgement::getOffset)
        .toList();
  }

  private void assertReopensAfter(Long... offsets) throws Exception {
    accept();
    assertEquals(List.of(offsets), acknowledged(List.of(stream.request)));
  }

  @Test
  void aSecondLoopRepeatsTheRecordThatTheFirstLeft() throws Exception {
    for (var message : subscription) {
      if (message.offset() == 1) {
        break;
      }
    }
    async(() -> subscription.iterator().next());
    assertReopensAfter(0L);
  }

  @Test
  void closeFromAnotherThreadLetsTheLoopFinishItsRecord() throws Exception {
    var records = subscription.iterator();
    assertTrue(records.hasNext() && records.hasNext());
    assertEquals(0, records.next().offset());
    var closing = background(client::close);
    while (!subscription.isClosed()) {
      Thread.sleep(1);
    }
    assertWaiting(stream.halfClosed);
    assertFalse(records.hasNext());
    var closingToo = background(client::close);
    stream.halfClosed.get();
    assertEquals(List.of(0L), acknowledged(stream.later));
    assertWaiting(closingToo);
    stream.end(Status.OK);
    CompletableFuture.allOf(closing, closingToo).get();
  }

  @Test
  void closeRetriesItsCommitAndReportsAFailure() throws Exception {
    poll(1).get(0).acknowledge();
    var closing = background(subscription::close);
    stream.halfClosed.get();
    stream.end(Status.UNAVAILABLE);
    assertReopensAfter(0L);
    stream.halfClosed.get();
    stream.refuse("GroupAuthorizationFailed", false);
    assertEquals("GroupAuthorizationFailed", errorOf(closing).name());
  }

  @Test
  void expiredCredentialsAreRenewedOnce() throws Exception {
    poll(3);
    var polling = async(() -> poll(1));
    stream.refuse("AuthenticationFailed", false);
    var second = take(getSubscribeMethod());
    assertNotEquals(stream.authorization, second.authorization);
    second.refuse("AuthenticationFailed", false);
    assertEquals("AuthenticationFailed", errorOf(polling).name());
  }

  @Test
  void aTransactionCannotOvertakeAFailedOne() throws Exception {
    var batch = poll(3);
    var failing = Codec.<String>of(Base64.getDecoder()::decode, String::new);
    assertThrows(
        LogClusterException.class,
        () -> client.transact(batch.get(0), tx -> tx.send("out", failing, null, "?")));
    assertFalse(client.transact(batch.get(1), tx -> {}));
    async(() -> poll(1));
    assertReopensAfter();
  }

  @Test
  void aTransactionWithAnUnknownOutcomeIsNotRepeatedButCanBeSkipped() throws Exception {
    var message = poll(1).get(0);
    var first = async(() -> client.transact(message, tx -> {}));
    take(getTransactMethod()).end(Status.DATA_LOSS);
    errorOf(first);
    assertFalse(client.transact(message, tx -> {}));
    message.acknowledge();
    async(() -> poll(1));
    assertReopensAfter(0L);
  }

  @Test
  void theInputOfARunningTransactionCannotBeAcknowledged() throws Exception {
    var batch = poll(2);
    async(() -> client.transact(batch.get(0), tx -> {}));
    take(getTransactMethod());
    assertThrows(IllegalStateException.class, () -> poll(1));
    for (var message : batch) {
      assertThrows(IllegalStateException.class, () -> client.transact(message, tx -> {}));
      assertThrows(IllegalStateException.class, message::acknowledge);
    }
  }
}
