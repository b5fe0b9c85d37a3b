package logcluster.client;

import static java.lang.System.Logger.Level.WARNING;
import static logcluster.v1.MessagingServiceGrpc.getReceiveMethod;

import java.time.Duration;
import java.util.UUID;
import logcluster.v1.ReceiveRequest;
import logcluster.v1.ReceiveResponse;

/** Runs a handler for each record of a queue, on background threads, until it is closed. */
public final class Worker<T> implements AutoCloseable {
  /** Processes jobs. Its thread is interrupted if the lease is lost. */
  public interface Handler<T> {
    /**
     * Returning acknowledges the job, once the records that this thread has sent are stored.
     * Throwing retries it, as does a failed send that it has not waited for. Neither applies to a
     * job that is already settled.
     */
    void handle(Job<T> job) throws Exception;
  }

  /**
   * The options of a worker.
   *
   * @param group each record goes to one of this group's workers
   * @param concurrency how many handlers run at once
   * @param lease how long jobs stay hidden if this process dies
   */
  public record Options(String group, int concurrency, Duration lease) {
    /** Uses the queue's lock duration for leases. */
    public Options(String group, int concurrency) {
      this(group, concurrency, Duration.ZERO);
    }
  }

  private final Client client;
  private final String topic;
  private final Options options;
  private final Thread receiver;
  private volatile boolean stopping;
  private volatile LogClusterException failure;

  /** Why the latest job, or any since the stop, could not be settled. */
  private volatile LogClusterException unsettled;

  /** The running handlers. Changed under the monitor, like {@code receiving}. */
  private volatile int running;

  private boolean receiving = true;

  Worker(Client client, String topic, Codec<T> codec, Options options, Handler<T> handler) {
    Client.require(options.concurrency > 0, "the concurrency must be positive");
    this.client = client;
    this.topic = topic;
    this.options = options;
    var first = receive(client.retry(), 0);
    receiver = new Thread(() -> run(first, codec, handler), "logcluster-worker");
    client.opened.add(this);
    receiver.start();
  }

  /**
   * Waits until the worker has stopped. An interrupt ends only the wait.
   *
   * @throws LogClusterException if a permanent error has stopped the worker, or its last jobs could
   *     not be settled
   */
  public void join() {
    Threads.await(this, this::hasStopped);
    finish();
  }

  private void finish() {
    client.opened.remove(this);
    if (failure != null || unsettled != null) {
      throw (failure != null ? failure : unsettled).copy();
    }
  }

  /**
   * Stops receiving, and waits for the running handlers unless one of them calls it.
   *
   * @throws LogClusterException an error that {@link #join} has not thrown yet
   */
  @Override
  public void close() {
    stop();
    if (Threads.CALLER.get() != this && client.opened.contains(this)) {
      Threads.uninterrupted(() -> Threads.awaitUnlessExiting(this, this::hasStopped));
      finish();
    }
  }

  void stop() {
    stopping = true;
    receiver.interrupt();
  }

  private boolean hasStopped() {
    return !receiving && running == 0;
  }

  private void run(ReceiveResponse response, Codec<T> codec, Handler<T> handler) {
    try {
      while (true) {
        for (var lease : response.getLeasesList()) {
          var message = new Message<>(topic, lease.getPartition(), lease.getRecord(), codec);
          var job = new Job<>(client, options.group, message, lease, response.getLeaseMs());
          synchronized (this) {
            Threads.POOL.execute(() -> process(job, handler));
            running++;
          }
        }
        Threads.await(this, () -> running < options.concurrency);
        Client.checkState(!stopping, "the worker is closed");
        response = receive(new Retry(client.connection, Threads.FOREVER), 2_000);
      }
    } catch (RuntimeException | Error e) {
      if (!stopping) {
        failure = e instanceof LogClusterException own ? own : Failure.UNKNOWN.error("stopped", e);
        Client.LOG.log(WARNING, "The worker of " + topic + " is stopping", e);
      }
    }
    synchronized (this) {
      receiving = false;
      notifyAll();
    }
  }

  private ReceiveResponse receive(Retry retry, int waitMs) {
    var request = ReceiveRequest.newBuilder().setGroup(options.group).setTopic(topic);
    request.setMaxRecords(Math.min(options.concurrency - running, 1_000)).setMaxWaitMs(waitMs);
    request.setLeaseMs(Math.toIntExact(options.lease.toMillis()));
    request.setAttemptId(UUID.randomUUID().toString());
    retry.attemptMs += waitMs;
    return retry.call(getReceiveMethod(), () -> request.setIsRetry(retry.repeated).build());
  }

  private void process(Job<T> job, Handler<T> handler) {
    Threads.CALLER.set(this);
    LogClusterException error = null;
    try {
      job.process(handler);
    } catch (RuntimeException | Error e) {
      if (e instanceof LogClusterException own
          && !own.name().equals(LogClusterException.LEASE_EXPIRED)) {
        error = own;
      }
      Client.LOG.log(WARNING, "Cannot settle " + job.message() + ", so it may come again", e);
    }
    Threads.CALLER.remove();
    synchronized (this) {
      unsettled = stopping && error == null ? unsettled : error;
      running--;
      notifyAll();
    }
  }
}
