package logcluster.test;

import static logcluster.v1.MessagingServiceGrpc.getSendBatchesMethod;
import static logcluster.v1.MessagingServiceGrpc.getSubscribeMethod;
import static logcluster.v1.MessagingServiceGrpc.getTransactMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import java.util.Base64;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.stream.LongStream;
import logcluster.client.AckMode;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
import logcluster.client.Outgoing;
import logcluster.client.Output;
import logcluster.v1.PartitionRecords;
import logcluster.v1.SubscribeResponse;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

class SubscriptionTest extends FakeStream {
  @BeforeEach
  void open() throws Exception {
    subscribe(AckMode.AUTOMATIC, 0, 1, 2);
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
    var invalid = bytes("\u00e9").substring(1);
    deliver(
        LongStream.range(3, 8).mapToObj(n -> batch(n, "", n == 5 ? invalid : bytes(""))).toList());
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
  void aBusyMemberReconnectsAndAdoptsItsRecord() throws Exception {
    subscription.next(1);
    stream.refuse("Disconnected", true);
    accept(0, 1, 2);
    assertTrue(stream.request.getIsBusy() && stream.request.getAcknowledgementsCount() == 0);
    assertEquals(1, subscription.next(1).get(0).offset());
    assertEquals(cursor(), awaitAcknowledgement(0).getCursor());
    async(() -> subscription.transact(List.of()));
    assertEquals(cursor(), take(getTransactMethod()).request.getAcknowledgements(0).getCursor());
  }

  @Test
  void aBusyMemberJoinsOnlyWhenItReadsAgain() throws Exception {
    subscription.next(1);
    stream.refuse("Disconnected", true);
    accept();
    assertTrue(stream.later.take().getIsBusy());
    var reading = async(() -> subscription.next(1));
    assertTrue(awaitRequest(request -> !request.getIsBusy()).getSlowestMs() > 0);
    deliver(List.of(batch(0, "", bytes("")), batch(1, "", bytes(""))));
    assertEquals(1, reading.get().get(0).offset());
  }

  @Test
  void aRecordOfAnotherPassIsDeliveredAgain() throws Exception {
    subscription.next(1);
    stream.end(Status.UNAVAILABLE);
    pass = "reset";
    accept(0);
    assertEquals(0, subscription.next(1).get(0).offset());
    assertNothingIsReported();
  }

  @Test
  void closePresentsWhatWasFinishedWithoutItsPartition() throws Exception {
    subscription.next(1);
    stream.end(Status.UNAVAILABLE);
    accept();
    subscription.ack();
    background(subscription::close);
    assertReopensAfter(0L);
    stream.halfClosed.get();
  }

  @Test
  void recordsThatArriveOneByOneAreAcknowledgedTogether() throws Exception {
    subscription.next(3);
    var ticks = System.nanoTime();
    for (int offset = 3; offset < 300; offset++) {
      deliver(List.of(batch(offset, "", bytes(""))));
      subscription.next(1);
    }
    ticks = (System.nanoTime() - ticks) / 50_000_000 + 2;
    assertTrue(acknowledged(stream.later).size() <= ticks);
    awaitAcknowledgement(298);
  }

  @Test
  void manualAcknowledgementsWaitForTheirGapAlsoAcrossStreams() throws Exception {
    subscribe(AckMode.MANUAL, 0, 1, 2);
    var messages = subscription.next(2);
    subscription.next(1).get(0).ack();
    messages.get(1).ack();
    assertNothingIsReported();
    stream.end(Status.UNAVAILABLE);
    accept(0, 1, 2, 3);
    assertEquals(3, subscription.next(1).get(0).offset());
    assertThrows(IllegalStateException.class, () -> subscription.transact(List.of()));
    messages.get(0).ack();
    assertEquals(cursor(), awaitAcknowledgement(2).getCursor());
  }

  @Test
  void anAcknowledgementAndARecallWaitForTheSendsOfTheirRecord() throws Exception {
    var out = failingProducer();
    subscription.next(1);
    out.send(null, "ok");
    assertEquals(1, subscription.next(1).get(0).offset());
    subscription.ack();
    recall();
    assertNothingIsReported();
    take(getSendBatchesMethod()).reply(stored(0));
    awaitAcknowledgement(1);
  }

  @Test
  void aSendFromBeforeARecordDoesNotConcernIt() throws Exception {
    var out = failingProducer();
    subscribe(AckMode.MANUAL, 0);
    subscription.next(1);
    out.send(null, "ok");
    out.send(null, "?");
    subscribe(AckMode.AUTOMATIC, 0);
    subscription.next(1).get(0).ack();
    awaitAcknowledgement(0);
  }

  @Test
  void aFailedSendIsReportedOnceAndItsRecordComesAgain() throws Exception {
    var out = failingProducer();
    subscription.next(1);
    subscription.next(1);
    out.send(null, "ok");
    subscription.next(1);
    take(getSendBatchesMethod()).refuse("InvalidRecord", false);
    assertThrows(LogClusterException.class, out::flush);
    assertReopensAfter(0L);
    assertEquals("InvalidRecord", errorOf(async(() -> subscription.next(1))).name());
    deliver(List.of(batch(1, "", bytes("")), batch(2, "", bytes(""))));
    assertEquals(2, subscription.next(5).size());
  }

  @Test
  void aWaitThatIsAlreadyRunningTakesTheFailure() throws Exception {
    var out = failingProducer();
    subscription.next(1);
    var sent = out.send(null, "ok");
    assertWaiting(async(sent::join));
    subscription.next(1);
    take(getSendBatchesMethod()).refuse("InvalidRecord", false);
    awaitAcknowledgement(0);
  }

  @Test
  void aTransactionDoesNotCoverAnEarlierRecordWhoseSendFails() throws Exception {
    var out = failingProducer();
    subscription.next(1);
    out.send(null, "ok");
    subscription.next(1);
    var committing = async(() -> subscription.transact(List.of()));
    assertWaiting(committing);
    take(getSendBatchesMethod()).refuse("InvalidRecord", false);
    assertEquals("InvalidRecord", errorOf(committing).name());
    assertFalse(wasCalled(getTransactMethod()));
  }

  @Test
  void typedRecordsShowAnOldBroker() throws Exception {
    subscription.next(3);
    var partition = PartitionRecords.newBuilder().addRecords(record(3));
    stream.rpc.sendMessage(SubscribeResponse.newBuilder().addPartitions(partition).build());
    assertTrue(errorOf(async(() -> subscription.next(1))).hint().contains("0.15"));
  }
}
