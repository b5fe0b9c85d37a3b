package logcluster.client;

import java.time.Duration;
import java.util.List;
import logcluster.v1.ReceiptAction;

/** Runs a job's handler in a unit test, without a cluster, and records what it has done. */
public final class TestJob<T> {
  /** How a job has ended. */
  public enum Outcome {
    UNSETTLED,
    ACKNOWLEDGED,
    RETRIED,
    REJECTED
  }

  private final Job<T> job;
  private volatile ReceiptAction settlement = ReceiptAction.getDefaultInstance();
  private volatile Outcome outcome = Outcome.UNSETTLED;
  private volatile List<Output<?>> outputs = List.of();

  /** Starts the first delivery of a message from {@link Message#of}. */
  public TestJob(Message<T> message) {
    this(message, 1);
  }

  /** Starts a later delivery. */
  public TestJob(Message<T> message, int deliveryCount) {
    job = new Job<>(message.origin(), message.record(), deliveryCount, new Recorder());
  }

  /** Returns the job, to pass it to a method directly. */
  public Job<T> job() {
    return job;
  }

  /** Calls the handler as a worker does, so that returning acknowledges and throwing retries. */
  public Outcome run(Worker.Handler<T> handler) {
    var action = job.run(handler);
    if (action != null) {
      record(action);
    }
    return outcome;
  }

  /** Returns how the job was settled. A transaction acknowledges it. */
  public Outcome outcome() {
    return outcome;
  }

  /** Returns the reason of a rejection, {@code CLASS: MESSAGE} of an exception, or "". */
  public String reason() {
    return settlement.getReason();
  }

  /** Returns the delay of an explicit retry, or zero. */
  public Duration delay() {
    return Duration.ofMillis(settlement.getDelayMs());
  }

  /** Returns the records of the job's transaction. */
  public List<Output<?>> outputs() {
    return outputs;
  }

  private void record(ReceiptAction.Builder action) {
    switch (action.getAction()) {
      case SETTLE_ACTION_ACKNOWLEDGE -> outcome = Outcome.ACKNOWLEDGED;
      case SETTLE_ACTION_RETRY -> outcome = Outcome.RETRIED;
      case SETTLE_ACTION_REJECT -> outcome = Outcome.REJECTED;
      default -> {
        return;
      }
    }
    settlement = action.build();
  }

  private final class Recorder implements Job.Holder {
    @Override
    public void apply(ReceiptAction.Builder action) {
      record(action);
    }

    @Override
    public boolean commit(List<? extends Output<?>> written) {
      written.forEach(output -> output.encode(Propagator.NONE));
      outputs = List.copyOf(written);
      outcome = Outcome.ACKNOWLEDGED;
      return true;
    }
  }
}
