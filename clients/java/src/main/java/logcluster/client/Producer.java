package logcluster.client;

import static java.util.Objects.requireNonNull;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.MessagingServiceGrpc.getOpenProducerMethod;
import static logcluster.v1.MessagingServiceGrpc.getSendMethod;

import com.google.protobuf.ByteString;
import io.grpc.Deadline;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Deque;
import java.util.List;
import java.util.NavigableSet;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import logcluster.v1.OpenProducerRequest;
import logcluster.v1.OutgoingRecord;
import logcluster.v1.SendRequest;
import logcluster.v1.SendResponse;

/**
 * Writes records to one topic. Retries store nothing twice, and keep the order of the {@code send}
 * calls within each partition. Thread-safe: share one producer, so that records share requests.
 *
 * @param <T> the type of the values
 */
public final class Producer<T> implements AutoCloseable {
  private static final int REQUEST_BYTES = 3 << 20;
  private static final int REQUEST_RECORDS = 10_000;
  private static final int BUFFER_BYTES = 32 << 20;
  private static final int RECORD_OVERHEAD_BYTES = 128;

  private record Pending(
      OutgoingRecord record, Deadline deadline, CompletableFuture<Position> future) {
    int bytes() {
      return record.getSerializedSize() + RECORD_OVERHEAD_BYTES;
    }
  }

  private record Result(Position position, LogClusterException error) {
    void complete(CompletableFuture<Position> future) {
      if (error == null) {
        future.complete(position);
      } else {
        future.completeExceptionally(error);
      }
    }
  }

  private final Client client;
  private final Connection connection;
  private final String topic;
  private final Codec<T> codec;

  // Only the sender uses these.
  private ByteString token = ByteString.EMPTY;
  private boolean abandoned;
  private int requestBytes = REQUEST_BYTES;
  private Deadline throttle = Threads.after(Duration.ZERO);

  // The lock guards the rest. A record stays in the queue until it has a result.
  private final Object lock = new Object();
  private final Deque<Pending> queue = new ArrayDeque<>();
  private final NavigableSet<Long> batchesInCallbacks = new TreeSet<>();
  private long bufferedBytes;
  private long resolved;
  private long failures;
  private long reportedFailures;
  private LogClusterException firstFailure;
  private boolean sending;
  private boolean closed;

  Producer(Client client, String topic, Codec<T> codec) {
    this.client = client;
    this.connection = client.connection;
    this.topic = topic;
    this.codec = requireNonNull(codec);
    open(connection.retry());
  }

  /** Sends a value without a key. See {@link #send(Outgoing)}. */
  public CompletableFuture<Position> send(T value) {
    return send(Outgoing.of(value));
  }

  /** Sends a value with a key. See {@link #send(Outgoing)}. */
  public CompletableFuture<Position> send(String key, T value) {
    return send(Outgoing.of(value).key(key));
  }

  /**
   * Encodes a record and sends it in the background. Blocks only while 32 MiB are unconfirmed.
   *
   * @return a future that completes when all in-sync replicas have the record. Cancelling it does
   *     not withdraw the record. Callbacks may block and use this producer, and can run
   *     concurrently.
   */
  public CompletableFuture<Position> send(Outgoing<T> outgoing) {
    OutgoingRecord record;
    try {
      record = outgoing.encode(codec);
    } catch (LogClusterException e) {
      noteFailure(e);
      return CompletableFuture.failedFuture(e);
    }
    synchronized (lock) {
      Threads.await(lock, () -> closed || bufferedBytes < BUFFER_BYTES);
      if (closed) {
        throw new IllegalStateException("the producer is closed");
      }
      if (!sending) {
        Threads.POOL.execute(this::drain);
        sending = true;
      }
      var pending =
          new Pending(record, Threads.after(connection.timeout), new CompletableFuture<>());
      queue.add(pending);
      bufferedBytes += pending.bytes();
      return pending.future;
    }
  }

  /**
   * Waits for the records sent so far and, unless a callback calls it, for their callbacks.
   *
   * @throws LogClusterException the first failure of a record since the previous flush
   */
  public void flush() {
    flush(!Callbacks.areOnThisThread());
  }

  /** Refuses further records, and then works like {@link #flush}. */
  @Override
  public void close() {
    synchronized (lock) {
      closed = true;
      lock.notifyAll();
    }
    boolean awaitCallbacks = !Callbacks.areOnThisThread();
    try {
      Threads.getUninterruptibly(
          CompletableFuture.runAsync(() -> flush(awaitCallbacks), Threads.POOL));
    } finally {
      client.forget(this);
    }
  }

  private void flush(boolean awaitCallbacks) {
    synchronized (lock) {
      long end = resolved + queue.size();
      long reportedBefore = reportedFailures;
      Threads.await(lock, () -> resolved >= end);
      if (awaitCallbacks) {
        Threads.await(
            lock, Threads.after(connection.timeout), () -> batchesInCallbacks.lower(end) == null);
      }
      if (failures > reportedBefore) {
        reportedFailures = failures;
        throw firstFailure.copy();
      }
    }
  }

  private void drain() {
    for (var batch = nextBatch(); !batch.isEmpty(); batch = nextBatch()) {
      try {
        resolve(transmit(batch));
      } catch (LogClusterException e) {
        giveUp(batch.size(), e);
      } catch (RuntimeException | Error e) {
        giveUp(batch.size(), Failure.UNKNOWN.error("cannot send: " + e, e));
      }
    }
  }

  private List<OutgoingRecord> nextBatch() {
    synchronized (lock) {
      var batch = new ArrayList<OutgoingRecord>();
      long bytes = 0;
      for (var pending : queue) {
        bytes += pending.record.getSerializedSize();
        if (batch.size() == REQUEST_RECORDS || (bytes > requestBytes && !batch.isEmpty())) {
          break;
        }
        batch.add(pending.record);
      }
      sending = !batch.isEmpty();
      return batch;
    }
  }

  private void open(Retry retry) {
    var request = OpenProducerRequest.newBuilder().setTopic(topic).setAbandonedToken(token);
    try {
      token = connection.call(getOpenProducerMethod(), retry, request::build).getToken();
      abandoned = false;
    } catch (LogClusterException e) {
      throw e.withDefinite(true); // No record was sent.
    }
  }

  /** Returns the results of one or more records from the start of the batch. */
  private List<Result> transmit(List<OutgoingRecord> batch) {
    Threads.sleep(throttle.timeRemaining(MILLISECONDS));
    if (abandoned) {
      open(connection.retry());
    }
    var retry = connection.retry();
    var request = SendRequest.newBuilder().setTopic(topic).addAllRecords(batch);
    Supplier<SendRequest> attempt =
        () ->
            request
                .setToken(token)
                .setIsRetry(retry.isRepeated())
                .setTimeoutMs(retry.remainingMs())
                .build();
    while (true) {
      var response = connection.call(getSendMethod(), retry, attempt);
      token = response.getToken();
      requestBytes = response.getMaxBytes() > 0 ? response.getMaxBytes() : REQUEST_BYTES;
      throttle = Deadline.after(response.getThrottleMs(), MILLISECONDS);
      if (response.getOffsetsCount() > 0) {
        return results(response, retry);
      }
      long pauseMs = retry.renewed(Failure.TIMED_OUT.error("the broker has accepted no records"));
      Threads.sleep(Math.max(pauseMs, response.getThrottleMs()));
    }
  }

  private static List<Result> results(SendResponse response, Retry retry) {
    var results = new ArrayList<Result>();
    for (int i = 0; i < response.getOffsetsCount(); i++) {
      results.add(
          new Result(new Position(response.getPartitions(i), response.getOffsets(i)), null));
    }
    for (var failure : response.getFailuresList()) {
      var error = retry.qualify(new LogClusterException(failure.getError(), null));
      failure.getIndexesList().forEach(index -> results.set(index, new Result(null, error)));
    }
    return results;
  }

  private void giveUp(int count, LogClusterException error) {
    abandoned = true;
    synchronized (lock) {
      resolve(Collections.nCopies(count, new Result(null, error)));
      // Otherwise an outage would take one timeout for each batch in the buffer.
      int overdue = (int) queue.stream().takeWhile(pending -> pending.deadline.isExpired()).count();
      if (overdue > 0 && error.isRetriable()) {
        resolve(Collections.nCopies(overdue, new Result(null, error.withDefinite(true))));
      }
    }
  }

  private void resolve(List<Result> results) {
    synchronized (lock) {
      var completions = new ArrayList<Runnable>();
      for (var result : results) {
        var pending = queue.remove();
        var future = pending.future;
        bufferedBytes -= pending.bytes();
        completions.add(() -> result.complete(future));
        if (result.error != null) {
          noteFailure(result.error);
        }
      }
      long first = resolved;
      resolved += results.size();
      batchesInCallbacks.add(first);
      Callbacks.run(completions, () -> callbacksFinished(first));
      lock.notifyAll();
    }
  }

  private void callbacksFinished(long batch) {
    synchronized (lock) {
      batchesInCallbacks.remove(batch);
      lock.notifyAll();
    }
  }

  private void noteFailure(LogClusterException error) {
    synchronized (lock) {
      if (failures++ == reportedFailures) {
        firstFailure = error;
      }
    }
  }
}
