package logcluster.client;

import static logcluster.v1.MessagingServiceGrpc.getOpenProducerMethod;
import static logcluster.v1.MessagingServiceGrpc.getSendMethod;

import com.google.protobuf.ByteString;
import io.grpc.Deadline;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Supplier;
import logcluster.v1.OpenProducerRequest;
import logcluster.v1.OutgoingRecord;
import logcluster.v1.SendRequest;

/**
 * Writes records to one topic. Retries store nothing twice, and keep the order of the {@code send}
 * calls within each partition. Thread-safe: share one producer, so that records share requests.
 */
public final class Producer<T> implements AutoCloseable {
  private static final int BUFFER_BYTES = 32 << 20;
  private static final int RECORD_OVERHEAD_BYTES = 128;

  private record Pending(OutgoingRecord record, Deadline due, CompletableFuture<Position> result) {}

  private final Client client;
  private final String topic;
  private final Codec<T> codec;

  // Only the sender uses these.
  private ByteString token = ByteString.EMPTY;
  private boolean abandoned;
  private int requestBytes = 3 << 20;

  // The monitor guards changes of the rest. A record is queued until its callbacks have run.
  private final Queue<Pending> queue = new LinkedBlockingQueue<>();
  private long bufferedBytes;
  private long resolved;
  private boolean sending;
  private boolean stopping;
  private boolean closed;

  /** The first failure that no flush has reported. Concurrent flushes all see it. */
  private CompletableFuture<LogClusterException> failure = new CompletableFuture<>();

  Producer(Client client, String topic, Codec<T> codec) {
    this.client = client;
    this.topic = topic;
    this.codec = codec;
    open();
    client.opened.add(this);
  }

  /** Sends a value with a key, which may be null. See {@link #send(Outgoing)}. */
  public CompletableFuture<Position> send(String key, T value) {
    return send(new Outgoing<>(key, value));
  }

  /**
   * Encodes a record and sends it in the background. Blocks only while 32 MiB are unconfirmed.
   *
   * @return a future that completes when all in-sync replicas have the record. Cancelling it does
   *     not withdraw the record. Callbacks run on the sender's thread, so attach any that wait with
   *     an {@code Async} method.
   */
  public CompletableFuture<Position> send(Outgoing<T> outgoing) {
    CompletableFuture<Position> result;
    try {
      result = enqueue(outgoing.encode(codec));
    } catch (LogClusterException e) {
      report(e);
      result = CompletableFuture.failedFuture(e);
    } catch (IllegalStateException e) {
      // A callback's exception goes to a future that may have no reader.
      if (Threads.CALLER.get() instanceof Producer<?> caller) {
        caller.report(Failure.UNKNOWN.error("a callback cannot send: " + e, e).withDefinite(true));
      }
      throw e;
    }
    var sends = Sends.CURRENT.get();
    return sends == null ? result : sends.track(this, result);
  }

  private synchronized void report(LogClusterException error) {
    failure.complete(error);
  }

  private synchronized CompletableFuture<Position> enqueue(OutgoingRecord record) {
    boolean chained = Threads.CALLER.get() instanceof Producer;
    Threads.await(this, () -> stopping || bufferedBytes < BUFFER_BYTES || isInCallback());
    Client.checkState(chained ? !closed : !stopping, "the producer is closed");
    var result = new CompletableFuture<Position>();
    queue.add(new Pending(record, Threads.after(client.timeout), result));
    bufferedBytes += record.getSerializedSize() + RECORD_OVERHEAD_BYTES;
    if (!sending) {
      Threads.POOL.execute(this::drain);
      sending = true;
    }
    return result;
  }

  /**
   * Waits for the records sent so far, and for their callbacks.
   *
   * @throws LogClusterException the first failure of a record since the previous flush
   */
  public synchronized void flush() {
    Client.checkState(!isInCallback(), "a callback cannot flush its own producer");
    var first = failure;
    if (!awaitSent()) {
      first.complete(Failure.UNKNOWN.error("System.exit has ended the flush", null));
    }
    failure = failure == first && first.isDone() ? new CompletableFuture<>() : failure;
    // Another flush may have reported this handler's failure already.
    if (Threads.CALLER.get() instanceof Worker) {
      Sends.CURRENT.get().throwUnseen(this);
    }
    if (first.isDone()) {
      throw first.join().copy();
    }
  }

  /** Refuses further records, and then works like {@link #flush}. */
  @Override
  public synchronized void close() {
    Client.checkState(!isInCallback(), "a callback cannot close its own producer");
    closed = true;
    stop();
    try {
      Threads.uninterrupted(this::flush);
    } finally {
      client.opened.remove(this);
    }
  }

  /** Refuses further records, except from callbacks. */
  synchronized void stop() {
    stopping = true;
    notifyAll();
  }

  synchronized boolean awaitSent() {
    long end = resolved + queue.size();
    return Threads.awaitUnlessExiting(this, () -> resolved >= end);
  }

  private boolean isInCallback() {
    return Threads.CALLER.get() == this;
  }

  private void open() {
    var request = OpenProducerRequest.newBuilder().setTopic(topic).setAbandonedToken(token);
    token = client.retry().call(getOpenProducerMethod(), request::build).getToken();
    abandoned = false;
  }

  private void drain() {
    Threads.CALLER.set(this);
    for (var batch = nextBatch(); !batch.isEmpty(); batch = nextBatch()) {
      try {
        if (abandoned) {
          open();
        }
        transmit(batch, client.retry());
      } catch (LogClusterException e) {
        giveUp(batch, e);
      } catch (RuntimeException | Error e) {
        giveUp(batch, Failure.UNKNOWN.error("cannot send: " + e, e));
      }
    }
    Threads.CALLER.remove();
  }

  private synchronized List<Pending> nextBatch() {
    var batch = new ArrayList<Pending>();
    long bytes = 0;
    for (var pending : queue) {
      bytes += pending.record.getSerializedSize();
      if (batch.size() == 10_000 || (bytes > requestBytes && !batch.isEmpty())) {
        break;
      }
      batch.add(pending);
    }
    sending = !batch.isEmpty();
    return batch;
  }

  /** Resolves one or more records at the start of the batch. */
  private void transmit(List<Pending> batch, Retry retry) {
    var request = SendRequest.newBuilder().setTopic(topic).setToken(token);
    batch.forEach(pending -> request.addRecords(pending.record));
    Supplier<SendRequest> attempt =
        () -> request.setIsRetry(retry.repeated).setTimeoutMs(retry.remainingMs()).build();
    while (true) {
      var response = retry.call(getSendMethod(), attempt);
      token = response.getToken();
      requestBytes = response.getMaxBytes() > 0 ? response.getMaxBytes() : requestBytes;
      var errors = new LogClusterException[response.getOffsetsCount()];
      for (var refused : response.getFailuresList()) {
        var error = retry.qualify(new LogClusterException(refused.getError(), null));
        refused.getIndexesList().forEach(index -> errors[index] = error);
      }
      for (int i = 0; i < errors.length; i++) {
        resolveOldest(new Position(response.getPartitions(i), response.getOffsets(i)), errors[i]);
      }
      Threads.sleep(response.getThrottleMs());
      if (errors.length > 0) {
        return;
      }
      request.setToken(token);
      retry.backOff(Failure.TIMED_OUT.error("no record was accepted", null).withDefinite(true));
    }
  }

  private void giveUp(List<Pending> batch, LogClusterException error) {
    var unsent = error.withDefinite(true);
    for (var pending : batch) {
      if (pending == queue.peek()) {
        resolveOldest(null, abandoned ? unsent : error);
      }
    }
    abandoned = true;
    // Otherwise an outage would take one timeout for each batch in the buffer.
    while (error.isRetriable() && !queue.isEmpty() && queue.element().due.isExpired()) {
      resolveOldest(null, unsent);
    }
  }

  private void resolveOldest(Position position, LogClusterException error) {
    if (error == null) {
      queue.element().result.complete(position);
    } else {
      queue.element().result.completeExceptionally(error);
    }
    Thread.interrupted(); // A callback must not cancel the sender.
    synchronized (this) {
      if (error != null) {
        failure.complete(error);
      }
      bufferedBytes -= queue.remove().record.getSerializedSize() + RECORD_OVERHEAD_BYTES;
      resolved++;
      notifyAll();
    }
  }
}
