package logcluster.test;

import static logcluster.v1.MessagingServiceGrpc.getSubscribeMethod;
import static logcluster.v1.MessagingServiceGrpc.getTransactMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import java.util.Base64;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.stream.LongStream;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
import logcluster.client.Outgoing;
import logcluster.client.Output;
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
    var opening = async(() -> client.subscribe("t", Codec.string(), o -> o.setGroup("g")));
    accept(0, 1, 2);
    subscription = opening.get();
  }

  private void accept(long... offsets) throws Exception {
    stream = take(getSubscribeMethod());
    var partition = PartitionRecords.newBuilder().setTopic("t");
    LongStream.of(offsets).forEach(offset -> partition.addRecords(record(offset)));
    stream.rpc.sendMessage(SubscribeResponse.newBuilder().addPartitions(partition).build());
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
      if (message.record().getOffset() == 1) {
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
    assertEquals(0, records.next().record().getOffset());
    var closing = new Thread(client::close);
    closing.start();
    while (closing.getState() != Thread.State.WAITING) {
      Thread.sleep(1);
    }
    assertWaiting(stream.halfClosed);
    assertFalse(records.hasNext());
    var closingToo = background(client::close);
    stream.halfClosed.get();
    assertEquals(List.of(0L), acknowledged(stream.later));
    assertWaiting(closingToo);
    stream.end(Status.OK);
    closingToo.get();
    closing.join();
  }

  @Test
  void closeRetriesItsCommitAndReportsAFailure() throws Exception {
    subscription.next(1);
    subscription.ack();
    var closing = background(subscription::close);
    stream.halfClosed.get();
    stream.end(Status.UNAVAILABLE);
    assertReopensAfter(0L);
    stream.halfClosed.get();
    stream.refuse("GroupAuthorizationFailed", false);
    assertEquals("GroupAuthorizationFailed", errorOf(closing).name());
  }

  @Test
  void anExpiredTokenIsRetriedUntilItIsRenewed() throws Exception {
    subscription.next(3);
    var polling = async(() -> subscription.next(1));
    stream.refuse("AuthenticationFailed", false);
    var second = take(getSubscribeMethod());
    assertNotEquals(stream.authorization, second.authorization);
    second.refuse("AuthenticationFailed", false);
    accept(3);
    assertEquals(1, polling.get().size());
  }

  @Test
  void anOutputThatCannotBeEncodedWithholdsTheWholeBatch() throws Exception {
    subscription.next(3);
    var failing = new Codec<String>(Base64.getDecoder()::decode, String::new);
    var outputs = List.of(new Output<>("out", failing, new Outgoing<>(null, "?")));
    assertThrows(LogClusterException.class, () -> subscription.transact(outputs));
    async(() -> subscription.next(1));
    assertReopensAfter();
  }

  @Test
  void onlyADefiniteFailureAllowsAnotherTransactionButAnyCanBeSkipped() throws Exception {
    subscription.next(1);
    var refused = async(() -> subscription.transact(List.of()));
    take(getTransactMethod()).reply(outcome("REFUSED"));
    errorOf(refused);
    var unknown = async(() -> subscription.transact(List.of()));
    take(getTransactMethod()).end(Status.DATA_LOSS);
    errorOf(unknown);
    assertFalse(subscription.transact(List.of()));
    subscription.ack();
    assertEquals(1, subscription.next(1).get(0).record().getOffset());
  }

  @Test
  void theInputOfARunningTransactionCannotBeAcknowledged() throws Exception {
    subscription.next(2);
    async(() -> subscription.transact(List.of()));
    assertEquals(2, take(getTransactMethod()).request.getAcknowledgementsCount());
    assertThrows(IllegalStateException.class, () -> subscription.next(1));
    assertThrows(IllegalStateException.class, () -> subscription.transact(List.of()));
    assertThrows(IllegalStateException.class, subscription::ack);
  }

  @Test
  void anInterruptedLoopDoesNotAcknowledgeItsRecord() throws Exception {
    subscription.next(1);
    Thread.currentThread().interrupt();
    assertThrows(CancellationException.class, () -> subscription.next(1));
    assertTrue(Thread.interrupted());
    async(() -> subscription.next(1));
    assertReopensAfter();
  }

  @Test
  void anUndecodableRecordIsAloneInItsBatch() throws Exception {
    subscription.next(3);
    var partition = PartitionRecords.newBuilder().setTopic("t");
    LongStream.range(3, 8).forEach(offset -> partition.addRecords(record(offset)));
    partition.getRecordsBuilder(2).setValue(bytes("\u00e9").substring(1));
    stream.rpc.sendMessage(SubscribeResponse.newBuilder().addPartitions(partition).build());
    for (int size : List.of(2, 1, 2)) {
      assertEquals(size, subscription.next(5).size());
    }
  }

  @Test
  void aRecordThatHasNextHasOnlyAnnouncedCannotBeAcknowledged() throws Exception {
    var records = subscription.iterator();
    records.next();
    assertTrue(records.hasNext());
    assertThrows(IllegalStateException.class, () -> subscription.transact(List.of()));
    subscription.ack();
    async(() -> subscription.next(1));
    assertReopensAfter(0L);
  }

  @Test
  void aTransactionAfterCloseReturnsFalse() {
    subscription.next(1);
    stream.halfClosed.thenRun(() -> stream.end(Status.OK));
    client.close();
    assertFalse(subscription.transact(List.of()));
  }

  @Test
  void closeWaitsForARunningTransaction() throws Exception {
    subscription.next(1);
    async(() -> subscription.transact(List.of()));
    var transaction = take(getTransactMethod());
    stream.halfClosed.thenRun(() -> stream.end(Status.OK));
    var waited = background(() -> assertWaiting(stream.halfClosed));
    waited.thenRun(() -> transaction.reply(outcome("INPUT_LOST")));
    client.close();
    waited.get();
  }

  @Test
  void subscriptionsCloseTogether() throws Exception {
    subscription.next(1);
    subscription.ack();
    var first = stream;
    open();
    subscription.next(1);
    subscription.ack();
    var closing = background(client::close);
    first.halfClosed.get();
    stream.halfClosed.get();
    first.end(Status.OK);
    stream.end(Status.OK);
    closing.get();
  }

  @Test
  void aBusyMemberReconnectsAndDoesNotRepeatItsRecord() throws Exception {
    subscription.next(1);
    stream.end(Status.UNAVAILABLE);
    accept(0, 1, 2);
    assertEquals(0, stream.request.getAcknowledgementsCount());
    async(() -> subscription.next(1));
    assertReopensAfter(0L);
  }

  @Test
  void aRemovedMemberRejoinsOnlyWhenItReadsAgain() throws Exception {
    subscription.next(1);
    stream.refuse("Disconnected", true);
    Thread.sleep(400);
    async(() -> subscription.next(1));
    assertReopensAfter(0L);
  }
}
