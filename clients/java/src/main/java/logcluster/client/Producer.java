package logcluster.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static logcluster.v1.BatchOutcome.BATCH_OUTCOME_FAILED;
import static logcluster.v1.BatchOutcome.BATCH_OUTCOME_STORED;
import static logcluster.v1.MessagingServiceGrpc.getOpenProducerMethod;
import static logcluster.v1.MessagingServiceGrpc.getSendBatchesMethod;

import com.google.protobuf.ByteString;
import io.grpc.Deadline;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import logcluster.client.Lanes.Batch;
import logcluster.client.Lanes.Pending;
import logcluster.v1.OpenProducerRequest;
import logcluster.v1.OpenProducerResponse;
import logcluster.v1.SendBatchesRequest;
import logcluster.v1.SendBatchesResponse;

/**
 * Writes records to one topic. Retries store nothing twice, and keep the order of the {@code send}
 * calls within each partition. Thread-safe: share one producer, so that records share requests.
 */
public final class Producer<T> extends Resource {
  private static final int BUFFER_BYTES = 32 << 20;
  private static final int REFRESH_INTERVAL_MS = 100;

  /** A wait for the records below a number. */
  private static final class Flush {
    long end;
    long remaining;
  }

  private final Client client;
  private final String topic;
  private final Codec<T> codec;
  private final ByteString token;

  // The monitor guards the rest. A record is unconfirmed until its callbacks have run.
  private final Lanes lanes;
  private final Sender newBatches = new Sender(false);
  private final Sender repeatedBatches = new Sender(true);
  private final List<Flush> flushes = new ArrayList<>();
  private List<Pending> resolved = new ArrayList<>();
  private Deadline nextRefresh = Deadline.after(0, MILLISECONDS);
  private Deadline throttle = Deadline.after(0, MILLISECONDS);
  private long nextNumber;
  private long unconfirmed;
  private long bufferedBytes;
  private boolean announcing;
  private boolean stopping;
  private boolean closed;
  private boolean aborted;

  /** The first failure outside handlers that no flush has reported. Concurrent ones all see it. */
  private CompletableFuture<LogClusterException> failure = new CompletableFuture<>();

  /** The same for the sends of handlers, whose own flushes come first. */
  private Sends.Send failedInHandler;

  Producer(Client client, String topic, Codec<T> codec) {
    this.client = client;
    this.topic = topic;
    this.codec = codec;
    var opened = open(client.retry());
    token = opened.getToken();
    long timeoutNanos = NANOSECONDS.convert(client.timeout);
    lanes = new Lanes(opened.getLayout(), timeoutNanos, this::onResolved);
    client.opened.add(this);
  }

  /** Sends a value with a key, which may be null. See {@link #send(Outgoing)}. */
  public CompletableFuture<Position> send(String key, T value) {
    return send(new Outgoing<>(key, value));
  }

  /**
   * Encodes a record and sends it in the background. Blocks while its partition holds as much of
   * the 32 MiB buffer as is still free.
   *
   * @return a future that completes when all in-sync replicas have the record. Cancelling it does
   *     not withdraw the record. Callbacks run one after the other on the producer's thread, so
   *     attach any that wait with an {@code Async} method.
   */
  public CompletableFuture<Position> send(Outgoing<T> outgoing) {
    var send = client.sends.start(this);
    try {
      var record = outgoing.encode(codec, client.propagator);
      var pending = new Pending(record, outgoing.messageId(), send);
      while (!enqueue(pending)) {
        refreshLayout();
      }
    } catch (LogClusterException e) {
      refuse(send, e);
    } catch (RuntimeException | Error e) {
      // A callback's exception goes to a future that may have no reader.
      if (Threads.CALLER.get() instanceof Producer<?> caller) {
        var error = Failure.UNKNOWN.error("a callback cannot send: " + e, e).withDefinite(true);
        caller.refuse(send, error);
      } else {
        send.resolve(null, null);
        send.announce();
      }
      throw e;
    }
    return send.future;
  }

  /**
   * Waits for the records sent so far, and for their callbacks.
   *
   * @throws LogClusterException the first failure of a record since the previous flush. In a
   *     handler, only a failure that concerns its own input.
   */
  public synchronized void flush() {
    Client.checkState(!isOwnCallback(), "a callback cannot flush its own producer");
    var handler = isCallback() ? null : Sends.HANDLER.get();
    var first = failure;
    if (!awaitSent()) {
      throw Failure.UNKNOWN.error("System.exit has ended the flush", null);
    }
    var error = handler == null ? takeFailure(first) : handler.flush(this);
    if (error != null) {
      throw error.copy();
    }
  }

  /** Refuses further records, and then works like {@link #flush}. */
  @Override
  public synchronized void close() {
    Client.checkState(!isOwnCallback(), "a callback cannot close its own producer");
    closed = true;
    stop();
    try {
      Threads.uninterrupted(this::flush);
      // A handler's flush leaves the failures of others, but there will be no later one.
      var error = takeFailure(failure);
      if (error != null) {
        throw error.copy();
      }
    } finally {
      client.opened.remove(this);
    }
  }

  /** Refuses further records, except from callbacks. */
  @Override
  synchronized void stop() {
    stopping = true;
    notifyAll();
  }

  @Override
  synchronized String abort() {
    closed = aborted = true;
    stop();
    lanes.abandonAll(Failure.TIMED_OUT.error("the client was closed first", null));
    return unconfirmed == 0 ? "" : unconfirmed + " records for " + topic;
  }

  synchronized boolean awaitSent() {
    var flush = new Flush();
    flush.end = nextNumber;
    flush.remaining = unconfirmed;
    flushes.add(flush);
    try {
      return Threads.awaitUnlessExiting(this, () -> flush.remaining == 0);
    } finally {
      flushes.remove(flush);
    }
  }

  /** Returns whether this thread is running a callback of any producer. */
  static boolean isCallback() {
    return Threads.CALLER.get() instanceof Producer;
  }

  private boolean isOwnCallback() {
    return Threads.CALLER.get() == this;
  }

  private OpenProducerResponse open(Retry retry) {
    var request = OpenProducerRequest.newBuilder().setTopic(topic);
    var response = retry.call(getOpenProducerMethod(), request::build);
    if (response.getLayout().getPartitionCount() <= 0) {
      throw Failure.oldBroker();
    }
    return response;
  }

  /** Returns false if the layout refuses the record, but may be out of date. */
  private synchronized boolean enqueue(Pending pending) {
    Client.checkState(isCallback() ? !closed : !stopping, "the producer is closed");
    var refusal = lanes.refusal(pending);
    if (refusal != null && nextRefresh.isExpired()) {
      return false;
    } else if (refusal != null) {
      throw refusal;
    }
    int partition = lanes.partitionOf(pending);
    if (!hasRoom(partition) && !isOwnCallback()) {
      Threads.await(this, () -> stopping || hasRoom(lanes.partitionOf(pending)));
      Client.checkState(isCallback() ? !closed : !stopping, "the producer is closed");
      partition = lanes.partitionOf(pending);
    }
    pending.number = nextNumber++;
    unconfirmed++;
    bufferedBytes += pending.memoryBytes();
    lanes.add(pending, partition);
    newBatches.wake();
    return true;
  }

  /** A partition that makes no progress can thus take only half of what is free. */
  private boolean hasRoom(int partition) {
    return lanes.memoryBytes(partition) < BUFFER_BYTES - bufferedBytes;
  }

  private void refreshLayout() {
    OpenProducerResponse opened = null;
    try {
      opened = open(new Retry(client.connection, Duration.ZERO));
    } catch (LogClusterException e) {
      Client.LOG.log(System.Logger.Level.DEBUG, "Keeping the known layout of " + topic, e);
    }
    synchronized (this) {
      nextRefresh = Deadline.after(REFRESH_INTERVAL_MS, MILLISECONDS);
      if (opened != null) {
        lanes.setLayout(opened.getLayout());
        newBatches.wake();
      }
    }
  }

  private void refuse(Sends.Send send, LogClusterException error) {
    send.resolve(null, error);
    synchronized (this) {
      noteFailure(send);
    }
    send.announce();
  }

  private void noteFailure(Sends.Send send) {
    if (!send.isOwned()) {
      failure.complete(send.error());
    } else if (failedInHandler == null || failedInHandler.wasFlushed) {
      failedInHandler = send;
    }
  }

  private LogClusterException takeFailure(CompletableFuture<LogClusterException> first) {
    var owned = failedInHandler;
    failedInHandler = null;
    if (first.isDone()) {
      failure = failure == first ? new CompletableFuture<>() : failure;
      return first.join();
    }
    return owned == null || owned.wasFlushed ? null : owned.error();
  }

  private void onResolved(Pending pending) {
    resolved.add(pending);
    if (!announcing) {
      announcing = true;
      Threads.POOL.execute(this::announce);
    }
  }

  /** Runs the callbacks in the order of the results, while the next call is on its way. */
  private void announce() {
    Threads.CALLER.set(this);
    for (var group = takeResolved(List.of()); !group.isEmpty(); group = takeResolved(group)) {
      for (var pending : group) {
        pending.send.announce();
        Thread.interrupted(); // A callback must not cancel the next one.
      }
    }
    Threads.CALLER.remove();
  }

  private synchronized List<Pending> takeResolved(List<Pending> announced) {
    for (var pending : announced) {
      bufferedBytes -= pending.memoryBytes();
      if (pending.send.error() != null) {
        noteFailure(pending.send);
      }
      for (var flush : flushes) {
        flush.remaining -= pending.number < flush.end ? 1 : 0;
      }
    }
    unconfirmed -= announced.size();
    notifyAll();
    var group = resolved;
    resolved = new ArrayList<>();
    announcing = !group.isEmpty();
    return group;
  }

  /** Keeps one call in flight. New batches have their own, so that no stuck one delays them. */
  private final class Sender {
    private final boolean repeats;
    private boolean running;

    Sender(boolean repeats) {
      this.repeats = repeats;
    }

    void wake() {
      if (!running && (repeats ? lanes.hasRepeats() : lanes.hasNew())) {
        running = true;
        Threads.POOL.execute(this::run);
      }
    }

    private void run() {
      var retry = new Retry(client.connection, Threads.FOREVER);
      for (var batches = take(); !batches.isEmpty(); batches = take()) {
        var obstacle = transmit(batches, retry);
        if (obstacle == null) {
          retry = new Retry(client.connection, Threads.FOREVER);
        } else {
          Threads.sleep(retry.nextPauseMs(obstacle));
        }
      }
    }

    private List<Batch> take() {
      synchronized (Producer.this) {
        while (!throttle.isExpired() && !aborted) {
          Threads.await(Producer.this, throttle, () -> aborted);
        }
        lanes.expire();
        var batches = repeats ? lanes.takeRepeats() : lanes.takeNew();
        running = !batches.isEmpty();
        newBatches.wake();
        return batches;
      }
    }

    /** Returns why no batch has made progress, or null. */
    private LogClusterException transmit(List<Batch> batches, Retry retry) {
      var request = SendBatchesRequest.newBuilder().setTopic(topic).setToken(token);
      batches.forEach(batch -> request.addBatches(batch.wire));
      Deadline limit;
      synchronized (Producer.this) {
        limit = lanes.deadline(batches);
      }
      SendBatchesResponse response;
      try {
        response = retry.callOnce(getSendBatchesMethod(), request.build(), limit);
        Client.checkState(response.getResultsCount() == batches.size(), "results are missing");
      } catch (LogClusterException e) {
        return onError(batches, e);
      } catch (RuntimeException | Error e) {
        return onError(batches, Failure.UNKNOWN.error("cannot send: " + e, e));
      }
      return onResponse(batches, response);
    }

    private LogClusterException onError(List<Batch> batches, LogClusterException error) {
      synchronized (Producer.this) {
        for (var batch : aborted ? List.<Batch>of() : batches) {
          if (Retry.isWorthwhile(error)) {
            lanes.repeat(batch, error);
          } else {
            lanes.abandon(batch, error);
          }
        }
        repeatedBatches.wake();
        return Retry.isWorthwhile(error) ? error : null;
      }
    }

    private LogClusterException onResponse(List<Batch> batches, SendBatchesResponse response) {
      synchronized (Producer.this) {
        if (aborted) {
          return null;
        }
        boolean hasProgressed = false;
        for (int i = 0; i < batches.size(); i++) {
          var outcome = response.getResults(i).getOutcome();
          hasProgressed |= outcome == BATCH_OUTCOME_STORED || outcome == BATCH_OUTCOME_FAILED;
          lanes.apply(batches.get(i), response.getResults(i));
        }
        if (response.getLayout().getPartitionCount() > 0) {
          lanes.setLayout(response.getLayout());
        }
        throttle = Threads.later(throttle, Deadline.after(response.getThrottleMs(), MILLISECONDS));
        newBatches.wake();
        repeatedBatches.wake();
        return hasProgressed
            ? null
            : new LogClusterException(response.getResults(0).getError(), null);
      }
    }
  }
}
