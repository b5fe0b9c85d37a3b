package logcluster.test;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import logcluster.client.Codec;
import logcluster.client.Message;
import logcluster.client.Outgoing;
import logcluster.client.Output;
import logcluster.client.TestJob;
import logcluster.client.TestJob.Outcome;
import org.junit.jupiter.api.Test;

class TestJobTest {
  private final Message<String> message = Message.of("t", Codec.string(), new Outgoing<>("k", "7"));

  @Test
  void aMessageShowsWhetherItWasAcknowledged() {
    assertEquals(List.of("k", "7"), List.of(message.key(), message.value()));
    assertFalse(message.isAcknowledged());
    message.ack();
    assertTrue(message.isAcknowledged());
  }

  @Test
  void returningAcknowledgesAndThrowingRetries() {
    assertEquals(Outcome.ACKNOWLEDGED, new TestJob<>(message).run(job -> {}));
    var failing = new TestJob<>(message);
    assertEquals(Outcome.RETRIED, failing.run(job -> Integer.parseInt(job.message().key())));
    assertTrue(failing.reason().startsWith("NumberFormatException: "));
  }

  @Test
  void anExplicitCallSettlesOnce() {
    var test = new TestJob<>(message, 3);
    test.job().extend(Duration.ofHours(1));
    assertEquals(Outcome.UNSETTLED, test.outcome());
    assertEquals(Outcome.RETRIED, test.run(job -> job.retry(Duration.ofDays(job.deliveryCount()))));
    assertEquals(Duration.ofDays(3), test.delay());
    assertThrows(IllegalStateException.class, () -> test.job().reject("late"));
  }

  @Test
  void aTransactionShowsItsOutputs() {
    var test = new TestJob<>(message);
    var output = new Output<>("out", Codec.string(), new Outgoing<>("k", "paid"));
    assertTrue(test.job().transact(List.of(output)));
    assertEquals(Outcome.ACKNOWLEDGED, test.outcome());
    assertEquals("paid", test.outputs().get(0).record().value());
  }
}
