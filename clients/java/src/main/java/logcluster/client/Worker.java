package logcluster.client;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.MessagingServiceGrpc.getReceiveMethod;
import static logcluster.v1.SettleAction.SETTLE_ACTION_ACKNOWLEDGE;
import static logcluster.v1.SettleAction.SETTLE_ACTION_RELEASE;
import static logcluster.v1.SettleAction.SETTLE_ACTION_RETRY;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import logcluster.v1.QueueReceipt;
import logcluster.v1.ReceiptAction;
import logcluster.v1.ReceiptOutcome;
import logcluster.v1.ReceiveRequest;
import logcluster.v1.ReceiveResponse;
import logcluster.v1.RecordLease;
import logcluster.v1.SettleRequest;
import logcluster.v1.WorkerInfo;

/** Runs a handler for each record of a queue, on background threads, until it is closed. */
public final class Worker<T> extends Resource {
  /** Processes jobs. Its thread is interrupted if the lease is lost or the time limit passes. */
  public interface Handler<T> {
    /**
     * Returning acknowledges the job, once its sends are stored. Throwing retries it, as does a
     * failed send that nobody has waited for. Neither applies to a job that is already settled.
     */
    void handle(Job<T> job) throws Exception;
  }

  /**
   * The options of a worker.
   *
   * @param group each record goes to one of this group's workers
   * @param concurrency how many handlers run at once
   * @param lease how long jobs stay hidden if this process dies. Zero selects the queue's setting.
   * @param timeLimit how long a handler may run. Zero leaves only the queue's limit.
   */
  public record Options(String group, int concurrency, Duration lease, Duration timeLimit) {
    /** Uses the queue's lock duration for leases. */
    public Options(String group, int concurrency) {
      this(group, concurrency, Duration.ZERO);
    }

    /** Sets no time limit of its own. */
    public Options(String group, int concurrency, Duration lease) {
      this(group, concurrency, lease, Duration.ZERO);
    }

    /** Returns options that interrupt a handler after this time, and retry its job. */
    public Options withTimeLimit(Duration limit) {
      return new Options(group, concurrency, lease, limit);
    }
  }

  private static final int TICK_MS = 50;
  private static final int POLL_MS = 2_000;
  private static final int MAX_WAIT_MS = 1_000;
  private static final int MAX_RECEIVES = 3;
  private static final int MAX_RECORDS = 1_000;
  private static final int MAX_UNSETTLED = 4_000;
  private static final int MAX_WAITING_BYTES = 32 << 20;

  /** A job from its arrival until its outcome is settled. */
  private final class Task {
    final Deadline stale = Deadline.after(MAX_WAIT_MS, MILLISECONDS);
    final Lease lease;
    final String name;
    final int bytes;
    final long limitMs;
    final boolean isPrefetchable;
    Job<T> job;
    Invocation invocation;

    /** For a waiting job: how many outcomes must be settled first. Later: its outcome's number. */
    long turn = -1;

    Task(RecordLease leased, ReceiveResponse response) {
      var receipt = QueueReceipt.newBuilder().setGroup(options.group).setTopic(topic);
      receipt.setReceipt(leased.getReceipt());
      int partition = leased.getPartition();
      lease = new Lease(client, settler, receipt.build(), partition, response.getLeaseMs());
      var origin = new Message.Origin<>(topic, partition, codec, client.propagator);
      job = new Job<>(origin, leased.getRecord(), leased.getDeliveryCount(), lease);
      name = job.message().toString();
      bytes = leased.getSerializedSize();
      long own = info.getTimeLimitMs();
      long policy = response.getTimeLimitMs();
      limitMs = own == 0 || policy == 0 ? own + policy : Math.min(own, policy);
      isPrefetchable = response.getMayPrefetch();
    }
  }

  private final Client client;
  private final String topic;
  private final Codec<T> codec;
  private final Options options;
  private final Handler<T> handler;
  private final WorkerInfo info;
  private final Settler settler;
  private final Signal signal = new Signal();

  // The monitor guards the rest. Each task is waiting, running, settling or abandoned.
  private final Deque<Task> waiting = new ArrayDeque<>();
  private final Set<Task> running = new HashSet<>();
  private final Set<Task> settling = new HashSet<>();

  /** Those of {@link #settling} that wait for the broker and not for sends, oldest first. */
  private final Set<Task> submitted = new LinkedHashSet<>();

  /** Handlers that were cancelled for good, but have not returned. They may be settling too. */
  private final Set<Task> abandoned = new HashSet<>();

  private final HeldBack<Task> heldBack = new HeldBack<>(signal, this::onOutputs);
  private final Set<Thread> receivers = new HashSet<>();
  private final Prefetch prefetch;
  private long waitingBytes;
  private long outcomes;
  private int receives;
  private int requested;
  private boolean hasBacklog;
  private boolean hasFailedSinceStop;
  private boolean stopped;

  /** Null until the stop. Then, when running receives are cancelled. */
  private Deadline stopping;

  private volatile LogClusterException failure;

  /** Why the latest job, or any since the stop, could not be settled. */
  private volatile LogClusterException unsettled;

  Worker(Client client, String topic, Codec<T> codec, Options options, Handler<T> handler) {
    Client.require(options.concurrency > 0, "the concurrency must be positive");
    this.client = client;
    this.topic = topic;
    this.codec = codec;
    this.options = options;
    this.handler = handler;
    info =
        WorkerInfo.newBuilder()
            .setId(UUID.randomUUID().toString())
            .setProcess(Client.processName())
            .setConcurrency(options.concurrency)
            .setTimeLimitMs(Client.limitMs(options.timeLimit))
            .build();
    var template = SettleRequest.newBuilder().setGroup(options.group).setTopic(topic);
    settler = new Settler(client, template.setWorker(info).build());
    prefetch = new Prefetch(options.concurrency);
    var first = receive(client.retry(), Math.min(options.concurrency, MAX_RECORDS), 0);
    client.opened.add(this);
    synchronized (this) {
      accept(first);
      dispatch();
    }
    Threads.POOL.execute(this::supervise);
  }

  /**
   * Waits until the worker has stopped. An interrupt ends only the wait.
   *
   * @throws LogClusterException if a permanent error has stopped the worker, or its last jobs could
   *     not be settled
   */
  public void join() {
    Threads.await(this, () -> stopped);
    finish();
  }

  /**
   * Stops receiving, gives back the jobs that have not started, and waits for the running handlers
   * unless one of them calls it.
   *
   * @throws LogClusterException an error that {@link #join} has not thrown yet
   */
  @Override
  public void close() {
    stop();
    if (Threads.CALLER.get() != this && client.opened.contains(this)) {
      Threads.uninterrupted(() -> Threads.awaitUnlessExiting(this, () -> stopped));
      finish();
    }
  }

  private void finish() {
    client.opened.remove(this);
    if (failure != null || unsettled != null) {
      throw (failure != null ? failure : unsettled).copy();
    }
  }

  @Override
  synchronized void stop() {
    if (stopping == null) {
      // The leases of a response that is cancelled on its way would run out, as failures.
      stopping = Deadline.after(hasBacklog ? 250 : 0, MILLISECONDS);
    }
    releaseBeyond(0);
    signal.raise();
  }

  @Override
  synchronized String abort() {
    stop();
    int unconfirmed = running.size() + settling.size();
    var reason = Failure.TIMED_OUT.error("the worker was closed first", null);
    for (var task : List.copyOf(running)) {
      task.invocation.cancel();
      abandon(task, reason);
    }
    heldBack.clear(reason);
    receivers.forEach(Thread::interrupt);
    return unconfirmed == 0 ? "" : unconfirmed + " jobs of " + topic;
  }

  /** Starts as many handlers and receives as are due. */
  private void dispatch() {
    for (var task = startNext(); task != null; task = startNext()) {
      var first = task;
      Threads.HANDLERS.execute(() -> work(first));
    }
    for (int count = wanted(); count > 0; count = wanted()) {
      int maxRecords = count;
      receives++;
      requested += count;
      Threads.POOL.execute(() -> poll(maxRecords));
    }
  }

  private int freeSlots() {
    int stuck = Math.max(0, abandoned.size() - Invocation.MAX_ABANDONED);
    return Math.max(0, options.concurrency - running.size() - stuck);
  }

  /** Returns how many jobs another call should ask for, or 0. */
  private int wanted() {
    if (stopping != null || settling.size() >= MAX_UNSETTLED) {
      return 0;
    }
    int ahead = waitingBytes < MAX_WAITING_BYTES ? prefetch.jobs() : 0;
    int idle = freeSlots() - waiting.size() - requested;
    int missing = idle + ahead;
    // Small calls cost the broker as much as large ones.
    boolean isWorthACall = missing >= Math.min(MAX_RECORDS, (options.concurrency + ahead) / 3);
    boolean isDue =
        receives == 0
            ? idle > 0 || isWorthACall
            : receives < MAX_RECEIVES && hasBacklog && ahead > 0 && isWorthACall;
    return isDue ? Math.clamp(missing, 0, MAX_RECORDS) : 0;
  }

  private void poll(int maxRecords) {
    ReceiveResponse response = null;
    try {
      if (enlist()) {
        response = receive(new Retry(client.connection, Threads.FOREVER), maxRecords, POLL_MS);
      }
    } catch (RuntimeException | Error e) {
      fail(e);
    }
    synchronized (this) {
      receivers.remove(Thread.currentThread());
      Thread.interrupted();
      receives--;
      requested -= maxRecords;
      if (response != null) {
        accept(response);
      }
      dispatch();
      signal.raise();
    }
  }

  private synchronized boolean enlist() {
    return stopping == null && receivers.add(Thread.currentThread());
  }

  private synchronized void fail(Throwable e) {
    if (stopping == null) {
      failure = e instanceof LogClusterException own ? own : Failure.UNKNOWN.error("stopped", e);
      Client.LOG.log(WARNING, "The worker of " + topic + " is stopping", e);
      stop();
    }
  }

  private ReceiveResponse receive(Retry retry, int maxRecords, int waitMs) {
    var request = ReceiveRequest.newBuilder().setGroup(options.group).setTopic(topic);
    request.setMaxRecords(maxRecords).setMaxWaitMs(waitMs).setWorker(info);
    request.setLeaseMs(Math.toIntExact(options.lease.toMillis()));
    request.setAttemptId(UUID.randomUUID().toString());
    retry.attemptMs += waitMs;
    return retry.call(getReceiveMethod(), () -> request.setIsRetry(retry.repeated).build());
  }

  private void accept(ReceiveResponse response) {
    prefetch.allow(response.getMayPrefetch());
    hasBacklog = response.getLeasesCount() > 0;
    if (!hasBacklog) {
      return;
    }
    settler.setLease(response.getLeaseMs());
    int room = Math.max(waiting.size(), freeSlots());
    for (var leased : response.getLeasesList()) {
      var task = new Task(leased, response);
      waiting.add(task);
      waitingBytes += task.bytes;
    }
    if (stopping != null || !response.getMayPrefetch()) {
      releaseBeyond(stopping == null ? room : 0);
    }
  }

  private void releaseBeyond(int count) {
    while (waiting.size() > count) {
      release(waiting.removeLast());
    }
  }

  private void release(Task task) {
    waitingBytes -= task.bytes;
    settle(task, Job.action(SETTLE_ACTION_RELEASE, ""));
  }

  private Task startNext() {
    var task = waiting.peek();
    if (task == null || freeSlots() == 0) {
      return null;
    }
    if (!task.isPrefetchable) {
      // If this job crashes the process, it must not take finished ones with it.
      task.turn = task.turn < 0 ? outcomes : task.turn;
      if (!submitted.isEmpty() && submitted.iterator().next().turn < task.turn) {
        return null;
      }
    }
    waiting.remove();
    waitingBytes -= task.bytes;
    task.invocation = new Invocation(client.sends.open());
    task.lease.window = task.invocation.window;
    running.add(task);
    return task;
  }

  /** Keeps its thread for as long as jobs are waiting. */
  private void work(Task first) {
    for (var task = first; task != null; ) {
      task.invocation.enter(this);
      ReceiptAction.Builder outcome;
      try {
        outcome = task.job.run(handler);
      } catch (RuntimeException | Error e) {
        // Even describing the handler's exception has failed.
        outcome = Job.action(SETTLE_ACTION_RETRY, e.getClass().getSimpleName() + ": ");
      }
      task.invocation.leave();
      task.job = null;
      synchronized (this) {
        onReturn(task, outcome);
        task = startNext();
        dispatch();
      }
    }
  }

  private void onReturn(Task task, ReceiptAction.Builder outcome) {
    if (abandoned.remove(task)) {
      return;
    }
    running.remove(task);
    prefetch.onFinished(task.invocation.elapsedNanos());
    if (outcome == null || task.lease.isRevoked()) {
      task.invocation.window.release();
      return;
    }
    if (outcome.getAction() == SETTLE_ACTION_ACKNOWLEDGE) {
      settling.add(task);
      heldBack.add(task, task.invocation.window);
    } else {
      task.invocation.window.release();
      settle(task, outcome);
    }
  }

  private void onOutputs(Task task, Sends.Fault fault) {
    if (fault == null) {
      settle(task, Job.action(SETTLE_ACTION_ACKNOWLEDGE, ""));
    } else if (fault.isForeign()) {
      settle(task, Job.action(SETTLE_ACTION_RELEASE, ""));
    } else {
      var error = fault.error();
      Client.LOG.log(WARNING, "Retrying " + task.name + ", because a send has failed", error);
      settle(task, Job.failure(SETTLE_ACTION_RETRY, error));
    }
  }

  /** Frees the slot of a cancelled handler, and ignores its result. */
  private void abandon(Task task, LogClusterException reason) {
    running.remove(task);
    abandoned.add(task);
    task.invocation.window.release();
    if (task.lease.revoke()) {
      settle(task, Job.failure(SETTLE_ACTION_RETRY, reason));
    }
  }

  private void settle(Task task, ReceiptAction.Builder action) {
    task.turn = outcomes++;
    settling.add(task);
    submitted.add(task);
    task.lease.end(action).whenComplete((outcome, error) -> onSettled(task, outcome, error));
  }

  private synchronized void onSettled(Task task, ReceiptOutcome outcome, Throwable thrown) {
    settling.remove(task);
    submitted.remove(task);
    if (thrown != null || !hasFailedSinceStop) {
      unsettled = thrown == null ? null : (LogClusterException) Job.unwrap(thrown);
      hasFailedSinceStop = thrown != null && stopping != null;
    }
    if (!Lease.isEnd(outcome)) {
      String reason = thrown == null ? "its lease has ended" : unsettled.getMessage();
      Client.LOG.log(WARNING, "Cannot settle " + task.name + ", so it may come again: " + reason);
    }
    signal.raise();
  }

  /** Does all that depends on time, so that a job needs no timer of its own. */
  private void supervise() {
    var nextTick = Deadline.after(TICK_MS, MILLISECONDS);
    while (true) {
      signal.await(nextTick.timeRemaining(MILLISECONDS) + 1);
      synchronized (this) {
        heldBack.pollOldest();
        if (nextTick.isExpired()) {
          nextTick = Deadline.after(TICK_MS, MILLISECONDS);
          tick();
        }
        dispatch();
        if (stopping != null && stopping.isExpired()) {
          receivers.forEach(Thread::interrupt);
        }
        if (stopping != null && receives == 0 && running.isEmpty() && settling.isEmpty()) {
          stopped = true;
          notifyAll();
          return;
        }
      }
    }
  }

  private void tick() {
    heldBack.pollAll();
    for (int left = waiting.size(); left > 0; left--) {
      var task = waiting.remove();
      if (!task.lease.keep()) {
        waitingBytes -= task.bytes;
      } else if (task.isPrefetchable && task.stale.isExpired()) {
        prefetch.reset();
        release(task);
      } else {
        waiting.add(task);
      }
    }
    for (var task : List.copyOf(running)) {
      if (task.invocation.exceeds(task.limitMs)) {
        var error = task.invocation.expire(task.limitMs);
        String others = abandoned.size() + " earlier handlers have ignored their interrupt";
        Client.LOG.log(WARNING, "Cancelled the handler of " + task.name + "; " + others, error);
        abandon(task, error);
      } else if (!task.lease.keep()) {
        Client.LOG.log(WARNING, "Lost the lease of " + task.name);
        task.invocation.cancel();
      }
    }
    settling.forEach(task -> task.lease.keep());
  }
}
