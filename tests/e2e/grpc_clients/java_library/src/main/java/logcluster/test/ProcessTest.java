package logcluster.test;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.MessagingServiceGrpc.getSendBatchesMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import logcluster.client.AckMode;
import logcluster.client.LogClusterException;
import logcluster.client.ProcessOptions;
import logcluster.v1.SubscribeRequest;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

class ProcessTest extends FakeStream {
  private final BlockingQueue<Long> started = new LinkedBlockingQueue<>();
  private final Map<Long, CompletableFuture<Void>> gates = new ConcurrentHashMap<>();
  private CompletableFuture<Void> processing;

  @BeforeEach
  void open() throws Exception {
    subscribe(AckMode.AUTOMATIC);
  }

  /** Each handler ignores interrupts, and ends as the test says. */
  private void process(Consumer<ProcessOptions<String>> options) {
    processing = background(() -> subscription.process(message -> hold(message.offset()), options));
  }

  private void hold(long offset) {
    var gate = new CompletableFuture<Void>();
    gates.put(offset, gate);
    started.add(offset);
    gate.join();
  }

  /** Delivers a record for each letter, which is its key. */
  private void deliver(String keys) {
    deliver(
        IntStream.range(0, keys.length())
            .mapToObj(i -> batch(i, keys.substring(i, i + 1).strip(), bytes("value")))
            .toList());
  }

  private void assertStarts(Long... offsets) throws InterruptedException {
    var actual = new ArrayList<Long>();
    while (actual.size() < offsets.length) {
      actual.add(started.take());
    }
    assertEquals(List.of(offsets), actual.stream().sorted().toList());
  }

  private void assertNoneStarts() throws InterruptedException {
    assertNull(started.poll(300, MILLISECONDS));
  }

  private void finish(long offset) {
    gates.get(offset).complete(null);
  }

  private void fail(long offset) {
    gates.get(offset).completeExceptionally(new IOException("broken"));
  }

  @Test
  void aSlowKeyDelaysOnlyItself() throws Exception {
    process(o -> o.concurrency(3));
    deliver("a".repeat(500) + "  b");
    assertStarts(0L, 500L, 501L);
    assertNoneStarts();
    finish(501);
    assertStarts(502L);
    finish(0);
    assertStarts(1L);
    awaitAcknowledgement(0);
  }

  @Test
  void aFailureWaitsForTheOthersAndTheNextCallRepeatsOnlyWhatIsUnfinished() throws Exception {
    process(o -> o.concurrency(2));
    deliver("abac");
    assertStarts(0L, 1L);
    fail(0);
    assertWaiting(processing);
    finish(1);
    var thrown = assertThrows(ExecutionException.class, processing::get);
    assertInstanceOf(IOException.class, thrown.getCause());
    assertTrue(started.isEmpty());
    assertReopensAfter();
    process(o -> o.concurrency(3));
    deliver("abac");
    assertStarts(0L, 3L);
    finish(0);
    awaitAcknowledgement(1);
  }

  @Test
  void aRetryTakesNoSlotAndKeepsTheOrderOfItsKey() throws Exception {
    process(o -> o.retry((message, error, attempt) -> attempt < 2));
    deliver("aab");
    assertStarts(0L);
    fail(0);
    assertStarts(2L);
    finish(2);
    assertStarts(0L);
    fail(0);
    assertThrows(ExecutionException.class, processing::get);
    assertTrue(started.isEmpty());
  }

  @Test
  void aHungHandlerLosesItsSlotAndKeyAndItsResultIsIgnored() throws Exception {
    var errors = new LinkedBlockingQueue<Throwable>();
    process(o -> o.timeLimit(Duration.ofSeconds(1)).retry((m, error, n) -> errors.add(error)));
    deliver("aa");
    assertStarts(0L);
    var hung = gates.get(0L);
    assertEquals("TimeLimitExceeded", ((LogClusterException) errors.take()).name());
    assertStarts(0L);
    hung.complete(null);
    assertNoneStarts();
    assertEquals(List.of(), acknowledged(stream.later));
    finish(0);
    assertStarts(1L);
    awaitAcknowledgement(0);
  }

  @Test
  void aRecallFillsTheGapsAndStartsNothingBeyond() throws Exception {
    process(o -> o.concurrency(2));
    deliver("aabc");
    assertStarts(0L, 2L);
    recall();
    assertNothingIsReported();
    finish(2);
    finish(0);
    assertStarts(1L);
    finish(1);
    assertEquals(List.of(2L), acknowledged(List.of(awaitRequest(SubscribeRequest::getRecalled))));
    assertTrue(started.isEmpty());
  }

  @Test
  void aRecallGivesUpARetryWithTheRestOfItsKey() throws Exception {
    process(o -> o.concurrency(2).retry());
    deliver("aab");
    assertStarts(0L, 2L);
    finish(2);
    recall();
    assertNothingIsReported();
    fail(0);
    assertEquals(0, awaitRequest(SubscribeRequest::getRecalled).getAcknowledgementsCount());
    assertNoneStarts();
    deliver("aab");
    assertStarts(0L);
    finish(0);
    assertStarts(1L);
    finish(1);
    awaitAcknowledgement(2);
  }

  @Test
  void aKeyDoesNotRunTwiceAfterAReconnectionIntoAnotherPass() throws Exception {
    process(o -> o.concurrency(2));
    deliver("a");
    assertStarts(0L);
    stream.end(Status.UNAVAILABLE);
    pass = "reset";
    accept();
    assertFalse(stream.request.getIsBusy());
    deliver("a");
    assertNoneStarts();
    finish(0);
    assertStarts(0L);
    assertNothingIsReported();
  }

  @Test
  void closeFillsTheGapsAndCommits() throws Exception {
    process(o -> o.concurrency(2));
    deliver("aabc");
    assertStarts(0L, 2L);
    var closing = background(client::close);
    assertWaiting(closing);
    finish(2);
    finish(0);
    assertStarts(1L);
    finish(1);
    processing.get();
    awaitAcknowledgement(2);
    stream.halfClosed.get();
    stream.end(Status.OK);
    closing.get();
    assertTrue(started.isEmpty());
  }

  @Test
  void closeCommitsWhatIsFinishedAtItsDeadline() throws Exception {
    process(o -> {});
    deliver("ab");
    assertStarts(0L);
    finish(0);
    assertStarts(1L);
    stream.halfClosed.thenRun(() -> stream.end(Status.OK));
    var error = assertThrows(LogClusterException.class, () -> client.close(Duration.ofMillis(50)));
    assertTrue(error.getMessage().contains("1 records of t"));
    processing.get();
    stream.halfClosed.get();
    assertEquals(List.of(0L), acknowledged(stream.later));
  }

  @Test
  void aDamagedRecordEndsProcessingAndStillLetsItClose() throws Exception {
    process(o -> {});
    // The key claims 8 bytes, and has none.
    deliver(List.of(batch(0, "", bytes("")).toBuilder().setData(bytes("\10\0\0\0\20")).build()));
    assertTrue(errorOf(processing).getMessage().contains("damaged"));
    background(subscription::close).get();
  }

  @Test
  void aHandlerMayCloseItsSubscription() throws Exception {
    stream.halfClosed.thenRun(() -> stream.end(Status.OK));
    deliver("ab");
    subscription.process(message -> subscription.close());
    assertEquals(List.of(0L), acknowledged(stream.later));
  }

  /** The handler of record 0 makes a send, and keeps running. */
  private void processWithSend(String keys, String value) throws Exception {
    var out = failingProducer();
    var allOpen = new CompletableFuture<Void>();
    processing =
        background(() ->
            subscription.process(
                message -> {
                  if (message.offset() == 0) {
                    allOpen.get();
                    out.send(null, value);
                  }
                  hold(message.offset());
                },
                o -> o.concurrency(2)));
    deliver(keys);
    assertStarts(1L);
    allOpen.complete(null);
    assertStarts(0L);
  }

  @Test
  void aFailedSendIsAnErrorForItsOwnRecordAndRepeatsTheOthers() throws Exception {
    processWithSend("abb", "?");
    finish(1);
    assertStarts(1L);
    finish(1);
    assertStarts(2L);
    finish(2);
    finish(0);
    assertEquals("InvalidRecord", errorOf(processing).name());
    assertReopensAfter();
  }

  @Test
  void aLateFailureRepeatsARecordAheadOfTheRestOfItsKey() throws Exception {
    processWithSend("abbb", "ok");
    finish(1);
    assertStarts(2L);
    take(getSendBatchesMethod()).refuse("InvalidRecord", false);
    assertNoneStarts();
    finish(2);
    assertStarts(1L);
    finish(1);
    assertStarts(3L);
    finish(3);
    finish(0);
    assertEquals("InvalidRecord", errorOf(processing).name());
  }

  @Test
  void aRecallGivesUpARepetition() throws Exception {
    processWithSend("ab", "?");
    recall();
    assertNoneStarts();
    finish(1);
    assertNoneStarts();
    finish(0);
    assertEquals("InvalidRecord", errorOf(processing).name());
    assertReopensAfter();
  }
}
