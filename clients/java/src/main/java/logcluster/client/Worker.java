package logcluster.client;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.Objects.requireNonNull;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.MessagingServiceGrpc.getReceiveMethod;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.HashSet;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import logcluster.v1.ReceiveRequest;
import logcluster.v1.ReceiveResponse;

/**
 * Runs a handler for each record of a queue, on background threads, until it is closed.
 *
 * @param <T> the type of the values
 */
public final class Worker<T> implements AutoCloseable {
  /** Short, because stopping waits for the call. Cancelling it could strand leases. */
  private static final int POLL_MS = 1_000;

  private static final ThreadLocal<Worker<?>> HANDLING = new ThreadLocal<>();

  /** Processes jobs. Its thread is interrupted if the lease is lost. */
  @FunctionalInterface
  public interface Handler<T> {
    /** Returning acknowledges the job and throwing retries it, unless it is already settled. */
    void handle(Job<T> job) throws Exception;
  }

  private final Client client;
  private final Leases leases;
  private final Codec<T> codec;
  private final Handler<T> handler;
  private final int concurrency;
  private final int leaseMs;
  private final Duration gracePeriod;
  private final CompletableFuture<Void> finished = new CompletableFuture<>();

  private final Object lock = new Object();
  private final Set<Job<T>> held = new HashSet<>();
  private volatile boolean stopping;
  private volatile boolean failureReported;

  private Worker(Builder<T> options, Handler<T> handler) {
    this.client = options.client;
    this.leases = options.leases;
    this.codec = options.codec;
    this.concurrency = options.concurrency;
    this.leaseMs = options.leaseMs;
    this.gracePeriod = options.gracePeriod;
    this.handler = requireNonNull(handler);
  }

  /**
   * Waits until the worker has stopped. An interrupt ends only the wait.
   *
   * @throws LogClusterException if a permanent error has stopped the worker
   */
  public void join() {
    Threads.get(finished.exceptionally(error -> null));
    report();
  }

  /**
   * Stops receiving, waits for running handlers, and releases the jobs that have not started. In a
   * handler of this worker, it returns without waiting.
   *
   * @throws LogClusterException if an error has stopped the worker, and {@link #join} has not
   *     thrown it
   */
  @Override
  public void close() {
    stop();
    if (HANDLING.get() != this && !failureReported) {
      report();
    }
  }

  static boolean isInHandlerOf(Client client) {
    var worker = HANDLING.get();
    return worker != null && worker.client == client;
  }

  void stop() {
    synchronized (lock) {
      stopping = true;
      lock.notifyAll();
    }
  }

  private void report() {
    try {
      Threads.getUninterruptibly(finished);
    } finally {
      failureReported = true;
      client.forget(this);
    }
  }

  private void run(ReceiveResponse first) {
    try {
      dispatch(first);
      for (int free = awaitFreeHandlers(); !stopping; free = awaitFreeHandlers()) {
        dispatch(receive(free, POLL_MS, new Retry(Threads.FOREVER)));
      }
      drain();
      finished.complete(null);
    } catch (RuntimeException | Error e) {
      Client.LOG.log(WARNING, "The worker of " + leases.topic + " is stopping", e);
      drain();
      finished.completeExceptionally(e);
    }
  }

  private int awaitFreeHandlers() {
    synchronized (lock) {
      Threads.await(lock, () -> stopping || held.size() < concurrency);
      return concurrency - held.size();
    }
  }

  private ReceiveResponse receive(int count, int waitMs, Retry retry) {
    var request =
        ReceiveRequest.newBuilder()
            .setGroup(leases.group)
            .setTopic(leases.topic)
            .setMaxRecords(Math.min(count, Leases.MAX_PER_CALL))
            .setLeaseMs(leaseMs)
            .setMaxWaitMs(waitMs)
            .setAttemptId(UUID.randomUUID().toString());
    while (!stopping) {
      try {
        request.setIsRetry(retry.isRepeated());
        return client.connection.attempt(
            getReceiveMethod(), request.build(), retry.begin() + waitMs);
      } catch (LogClusterException e) {
        Threads.await(lock, Deadline.after(retry.failed(e), MILLISECONDS), () -> stopping);
      }
    }
    return ReceiveResponse.getDefaultInstance();
  }

  private void dispatch(ReceiveResponse response) {
    for (var lease : response.getLeasesList()) {
      var job = new Job<>(leases, lease, response.getLeaseMs(), codec);
      synchronized (lock) {
        held.add(job);
      }
      Threads.POOL.execute(() -> process(job));
    }
  }

  private void process(Job<T> job) {
    HANDLING.set(this);
    try {
      if (stopping) {
        job.release();
      } else {
        job.process(handler);
      }
    } finally {
      HANDLING.remove();
      synchronized (lock) {
        held.remove(job);
        lock.notifyAll();
      }
    }
  }

  private void drain() {
    stop();
    synchronized (lock) {
      if (!Threads.await(lock, Threads.after(gracePeriod), held::isEmpty)) {
        Client.LOG.log(WARNING, "Abandoning {0} jobs after the grace period", held.size());
        held.forEach(Job::abandon);
      }
    }
  }

  /** The options of a worker, from {@link Client#worker}. */
  public static final class Builder<T> {
    private final Client client;
    private final Leases leases;
    private final Codec<T> codec;
    private int concurrency = 1;
    private int leaseMs;
    private Duration gracePeriod = Duration.ofMinutes(2);

    Builder(Client client, String group, String topic, Codec<T> codec) {
      this.client = client;
      this.leases = new Leases(client.connection, group, topic);
      this.codec = requireNonNull(codec);
    }

    /** Sets how many handlers run at once. The default is 1. */
    public Builder<T> concurrency(int handlers) {
      Client.require(handlers > 0, "the concurrency must be positive");
      concurrency = handlers;
      return this;
    }

    /**
     * Sets how long jobs stay hidden if this process dies. The default is the queue's lock
     * duration.
     */
    public Builder<T> lease(Duration duration) {
      Client.require(
          duration.toMillis() > 0 && duration.compareTo(Duration.ofHours(12)) <= 0,
          "the lease must be from 1 ms to 12 hours");
      leaseMs = (int) duration.toMillis();
      return this;
    }

    /** Sets how long closing waits before it interrupts handlers. The default is two minutes. */
    public Builder<T> gracePeriod(Duration duration) {
      Client.require(!duration.isNegative(), "the grace period must not be negative");
      gracePeriod = duration;
      return this;
    }

    /** Starts the worker. Throws at once if the topic or a permission is missing. */
    public Worker<T> start(Handler<T> handler) {
      var worker = new Worker<>(this, handler);
      var first = worker.receive(concurrency, 0, client.connection.retry());
      Threads.POOL.execute(() -> worker.run(first));
      return client.adopt(worker, worker::close);
    }
  }
}
