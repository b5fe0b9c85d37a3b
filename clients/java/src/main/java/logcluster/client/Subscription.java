package logcluster.client;

import static java.util.Objects.requireNonNull;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.MessagingServiceGrpc.getSubscribeMethod;

import io.grpc.CallOptions;
import io.grpc.ClientStreamTracer;
import io.grpc.Deadline;
import io.grpc.Metadata;
import io.grpc.Status;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.Deque;
import java.util.HashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import logcluster.client.Delivery.State;
import logcluster.client.Message.Partition;
import logcluster.v1.Acknowledgement;
import logcluster.v1.SubscribeOptions;
import logcluster.v1.SubscribeRequest;
import logcluster.v1.SubscribeResponse;
import logcluster.v1.TransactRequest;

/**
 * Reads topics, alone or as a member of a group, and reconnects for as long as it is open.
 *
 * <p>A record or batch is acknowledged when you ask for the next one, or by {@link
 * Message#acknowledge}. Leaving a loop by {@code break} or an exception does not acknowledge it.
 * One thread reads at a time. Any thread may acknowledge or close.
 *
 * @param <T> the type of the values
 */
public final class Subscription<T> implements Iterable<Message<T>>, AutoCloseable {
  private static final Duration READER_GRACE = Duration.ofSeconds(10);
  private static final ThreadFactory TICKERS = Threads.factory("logcluster-subscription", true);
  private static final int WINDOW_BYTES = 4 << 20;
  private static final int TICK_MS = 100;

  private final Client client;
  private final SubscribeOptions options;
  private final Codec<T> codec;

  // The lock guards the rest, and the streams.
  private final Object lock = new Object();
  private final Map<Partition, Acknowledgement> latest = new HashMap<>();

  /** The records that the application has taken and not acknowledged. */
  private final Map<Partition, Deque<Message<T>>> current = new LinkedHashMap<>();

  private Stream stream;
  private Retry retry;
  private Deadline reopenAt = Threads.after(Duration.ZERO);
  private Thread reader;
  private boolean reading;
  private boolean mustRewind;
  private boolean hasAcknowledged;
  private CompletableFuture<Void> closing;

  private Subscription(Client client, SubscribeOptions options, Codec<T> codec) {
    this.client = client;
    this.options = options;
    this.codec = codec;
  }

  /**
   * Iterates until the subscription is closed. Starts with any record that an earlier loop left
   * unacknowledged.
   */
  @Override
  public Iterator<Message<T>> iterator() {
    return iterate(1, batch -> batch.get(0));
  }

  /**
   * Like {@link #iterator}, but takes the records that have arrived, up to {@code maxRecords} at a
   * time.
   */
  public Iterable<List<Message<T>>> batches(int maxRecords) {
    return () -> iterate(maxRecords, batch -> batch);
  }

  /**
   * Acknowledges the previous records, and waits for more.
   *
   * @return up to {@code maxRecords}, or none after the timeout or if the subscription {@link
   *     #isClosed}
   */
  public List<Message<T>> poll(int maxRecords, Duration timeout) {
    Client.require(maxRecords > 0, "maxRecords must be positive");
    synchronized (lock) {
      if (reading) {
        throw new IllegalStateException("another thread is reading this subscription");
      }
      reading = true;
      reader = Thread.currentThread();
      try {
        finishCurrent();
        Threads.checkInterrupt();
        boolean arrived =
            awaitStream(Threads.after(timeout), this::isClosed, () -> !stream.buffer.isEmpty());
        return arrived ? take(maxRecords) : List.of();
      } finally {
        reading = false;
      }
    }
  }

  /** Returns whether {@link #close} has been called. */
  public boolean isClosed() {
    synchronized (lock) {
      return closing != null;
    }
  }

  /**
   * Ends the iteration, commits what is acknowledged, and leaves the group. If another thread is
   * processing records, it first gets 10 seconds to finish them.
   *
   * @throws LogClusterException if the commit fails, so that records may be delivered again
   */
  @Override
  public void close() {
    CompletableFuture<Void> result;
    synchronized (lock) {
      if (reader == Thread.currentThread()) {
        reader = null;
      }
      if (closing == null) {
        closing = CompletableFuture.runAsync(this::leave, Threads.POOL);
      } else if (closing.isDone()) {
        return;
      }
      result = closing;
      lock.notifyAll();
    }
    Threads.getUninterruptibly(result);
  }

  void acknowledge(Message<T> message) {
    synchronized (lock) {
      if (message.isUndecided()) {
        requireNoTransactionThrough(message);
        acknowledgeThrough(message);
      } else if (message.state != State.ACKNOWLEDGED) {
        throw message.misuse();
      }
    }
  }

  boolean enlist(Message<T> message, TransactRequest.Builder request) {
    Client.require(hasGroup(), "an input of a transaction needs a subscription with a group");
    synchronized (lock) {
      return !message.wouldSkipFailure(request) && message.enter(request);
    }
  }

  void conclude(Message<T> message, TransactRequest.Builder request, State outcome) {
    synchronized (lock) {
      if (!message.leave(request)) {
        return;
      }
      if (outcome == State.ACKNOWLEDGED) {
        acknowledgeThrough(message);
      } else {
        message.state = outcome;
        mustRewind = true;
      }
    }
  }

  private boolean hasGroup() {
    return !options.getGroup().isEmpty();
  }

  private <E> Iterator<E> iterate(int maxRecords, Function<List<Message<T>>, E> element) {
    synchronized (lock) {
      mustRewind |= !current.isEmpty();
    }
    return new Iterator<>() {
      private List<Message<T>> next = List.of();

      @Override
      public boolean hasNext() {
        if (next.isEmpty()) {
          next = poll(maxRecords, Threads.FOREVER);
        }
        return !next.isEmpty();
      }

      @Override
      public E next() {
        if (!hasNext()) {
          throw new NoSuchElementException("the subscription is closed");
        }
        var batch = next;
        next = List.of();
        return element.apply(batch);
      }
    };
  }

  private List<Message<T>> take(int maxRecords) {
    var batch = new ArrayList<Message<T>>();
    while (batch.size() < maxRecords && !stream.buffer.isEmpty()) {
      var message = stream.buffer.remove();
      var taken = current.computeIfAbsent(message.source, source -> new ArrayDeque<>());
      message.previous = taken.peekLast();
      taken.add(message);
      batch.add(message);
    }
    return Collections.unmodifiableList(batch);
  }

  private void finishCurrent() {
    current.values().forEach(messages -> requireNoTransactionThrough(messages.getLast()));
    if (mustRewind) {
      returnCurrent();
      if (closing == null) {
        dropStream();
      }
    }
    List.copyOf(current.values()).forEach(messages -> acknowledgeThrough(messages.getLast()));
  }

  private void requireNoTransactionThrough(Message<T> last) {
    for (var message = last; message != null; message = message.previous) {
      if (message.state == State.IN_TRANSACTION) {
        throw message.misuse();
      }
    }
  }

  private void returnCurrent() {
    current.values().forEach(messages -> messages.forEach(m -> m.state = State.RETURNED));
    current.clear();
    mustRewind = false;
    lock.notifyAll();
  }

  private void acknowledgeThrough(Message<T> last) {
    var messages = current.get(last.source);
    while (last.state != State.ACKNOWLEDGED) {
      var message = messages.remove();
      message.state = State.ACKNOWLEDGED;
      message.previous = null;
      stream.unreportedRecords++;
      stream.unreportedBytes += message.record.getSerializedSize();
    }
    if (messages.isEmpty()) {
      current.remove(last.source);
    }
    var acknowledgement = last.acknowledgement();
    latest.put(last.source, acknowledgement);
    hasAcknowledged = true;
    stream.unreported.put(last.source, acknowledgement);
    stream.reportIfDue();
    lock.notifyAll();
  }

  private void open() {
    synchronized (lock) {
      retry = client.connection.retry();
      try {
        awaitStream(() -> stream.responses > 0);
      } catch (RuntimeException e) {
        dropStream();
        throw e;
      }
      retry = new Retry(Threads.FOREVER);
    }
  }

  private void leave() {
    synchronized (lock) {
      try {
        Threads.await(
            lock,
            Threads.after(READER_GRACE),
            () -> current.isEmpty() || reader == null || !reader.isAlive());
        returnCurrent();
        if (hasGroup()) {
          commit();
        }
      } finally {
        dropStream();
        client.forget(this);
      }
    }
  }

  private void commit() {
    // With nothing to commit, leaving only saves the group a session timeout.
    retry = hasAcknowledged ? client.connection.retry() : new Retry(Duration.ofSeconds(2));
    try {
      do {
        awaitStream(() -> stream.responses > 0 && !stream.ended);
      } while (!stream.finish());
    } catch (LogClusterException e) {
      if (hasAcknowledged) {
        throw e.withDefinite(false);
      }
    }
  }

  private void awaitStream(BooleanSupplier ready) {
    awaitStream(Threads.after(Threads.FOREVER), () -> false, ready);
  }

  /** Opens streams until one is ready. Returns false at the deadline, or when stopped. */
  private boolean awaitStream(Deadline deadline, BooleanSupplier stopped, BooleanSupplier ready) {
    while (!stopped.getAsBoolean()) {
      if (stream == null) {
        if (Threads.await(lock, reopenAt.minimum(deadline), stopped) || !reopenAt.isExpired()) {
          break;
        }
        stream = new Stream();
        stream.open();
      } else if (ready.getAsBoolean()) {
        return true;
      } else if (stream.ended) {
        scheduleReopening();
      } else if (!Threads.await(
          lock, deadline, () -> stopped.getAsBoolean() || stream.ended || ready.getAsBoolean())) {
        break;
      }
    }
    return false;
  }

  private void scheduleReopening() {
    var broken = stream;
    stream = null;
    if (broken.responses > 1 && closing == null) {
      retry = new Retry(Threads.FOREVER);
    }
    var error = broken.error;
    if (broken.responses > 0 && error.name().equals(LogClusterException.AUTHENTICATION_FAILED)) {
      error = Failure.NO_TOKEN.error("the credentials of the stream have expired", error);
    }
    reopenAt = Deadline.after(retry.failed(error), MILLISECONDS);
  }

  private void dropStream() {
    if (stream != null && !stream.ended) {
      stream.cancel();
      stream.onEnd(null);
    }
    stream = null;
  }

  /** One Subscribe call. The broker's window bounds its buffer. */
  private final class Stream extends Connection.Call<SubscribeRequest, SubscribeResponse> {
    final Deque<Message<T>> buffer = new ArrayDeque<>();
    final Map<Partition, Acknowledgement> unreported = new HashMap<>();
    int unreportedRecords;
    long unreportedBytes;
    long responses;
    boolean ended;
    LogClusterException error;

    private final long attemptMs = retry.begin();
    private final Traffic traffic = new Traffic();
    private boolean recalled;
    private boolean halfClosed;
    // Time is counted in ticks, so that a pause of this process is not taken for a silent broker.
    private long sinceResponseMs;
    private long sinceRequestMs;

    Stream() {
      client.connection.super();
    }

    void open() {
      try {
        start(getSubscribeMethod(), CallOptions.DEFAULT.withStreamTracerFactory(traffic));
      } catch (LogClusterException e) {
        onEnd(e);
        return;
      } catch (RuntimeException | Error e) {
        onEnd(null);
        throw e;
      }
      rpc.sendMessage(
          SubscribeRequest.newBuilder()
              .setOptions(options)
              .addAllAcknowledgements(latest.values())
              .build());
      TICKERS.newThread(this::keepAlive).start();
    }

    /** Sends the last acknowledgements, and returns whether they are committed. */
    boolean finish() {
      report();
      halfClosed = true;
      rpc.halfClose();
      if (!Threads.await(
          lock, Deadline.after(retry.remainingMs() + 1_000L, MILLISECONDS), () -> ended)) {
        timeOut("the commit was not confirmed in time");
      }
      return error == null;
    }

    @Override
    public void onMessage(SubscribeResponse response) {
      synchronized (lock) {
        if (ended) {
          return;
        }
        responses++;
        sinceResponseMs = 0;
        for (var position : response.getPositionsList()) {
          latest.put(new Partition(position.getTopic(), position.getPartition()), position);
        }
        for (var partition : response.getPartitionsList()) {
          for (var record : partition.getRecordsList()) {
            buffer.add(new Message<>(Subscription.this, partition, record, codec));
          }
        }
        if (response.getRecall()) {
          buffer.clear();
          recalled = true;
          reportIfDue();
        }
        rpc.request(1);
        lock.notifyAll();
      }
    }

    @Override
    void onEnd(LogClusterException failure) {
      synchronized (lock) {
        if (!ended) {
          ended = true;
          error =
              failure != null || halfClosed
                  ? failure
                  : Failure.DISCONNECTED.error("the stream has ended");
          buffer.clear();
          lock.notifyAll();
        }
      }
    }

    void reportIfDue() {
      if ((buffer.isEmpty() && current.isEmpty())
          || 2 * unreportedRecords >= options.getMaxUnacknowledged()
          || 2 * unreportedBytes >= WINDOW_BYTES) {
        report();
      }
    }

    private void report() {
      if (ended || halfClosed) {
        return;
      }
      var request = SubscribeRequest.newBuilder().addAllAcknowledgements(unreported.values());
      if (recalled && current.isEmpty()) {
        request.setRecalled(true);
        recalled = false;
      }
      rpc.sendMessage(request.build());
      unreported.clear();
      unreportedRecords = 0;
      unreportedBytes = 0;
      sinceRequestMs = 0;
    }

    private void keepAlive() {
      while (true) {
        Threads.sleep(TICK_MS);
        synchronized (lock) {
          if (ended) {
            return;
          }
          sinceResponseMs = traffic.seen.getAndSet(false) ? 0 : sinceResponseMs + TICK_MS;
          sinceRequestMs += TICK_MS;
          if (sinceResponseMs >= (responses == 0 || halfClosed ? attemptMs : Retry.ATTEMPT_MS)) {
            timeOut("the broker has been silent for " + sinceResponseMs + " ms");
          } else if (!unreported.isEmpty() || sinceRequestMs >= 2_000) {
            report();
          }
        }
      }
    }

    private void timeOut(String reason) {
      onClose(Status.DEADLINE_EXCEEDED.withDescription(reason), new Metadata());
      cancel();
    }
  }

  /** Notices parts of a response, because a whole one can take long on a slow link. */
  private static final class Traffic extends ClientStreamTracer.Factory {
    final AtomicBoolean seen = new AtomicBoolean();

    @Override
    public ClientStreamTracer newClientStreamTracer(
        ClientStreamTracer.StreamInfo info, Metadata headers) {
      return new ClientStreamTracer() {
        @Override
        public void inboundWireSize(long bytes) {
          seen.set(true);
        }
      };
    }
  }

  /** The options of a subscription, from {@link Client#subscription}. */
  public static final class Builder<T> {
    private final SubscribeOptions.Builder options =
        SubscribeOptions.newBuilder().setMaxUnacknowledged(2_000);
    private final Client client;
    private final Codec<T> codec;

    Builder(Client client, Collection<String> topics, Codec<T> codec) {
      this.client = client;
      this.codec = requireNonNull(codec);
      options.addAllTopics(topics);
    }

    /** Shares the partitions with the other members of a group, and commits the progress. */
    public Builder<T> group(String group) {
      Client.require(!group.isEmpty(), "the group must not be empty");
      options.setGroup(group);
      return this;
    }

    /** Starts at the end of partitions without a committed offset, instead of their beginning. */
    public Builder<T> fromLatest() {
      options.setLatest(true);
      return this;
    }

    /** Starts partitions without a committed offset at their first record at or after this time. */
    public Builder<T> fromTime(Instant time) {
      options.setTimestampMs(time.toEpochMilli());
      return this;
    }

    /** Starts each partition at this offset. Only without a group. */
    public Builder<T> fromOffset(long offset) {
      options.setOffset(offset);
      return this;
    }

    /** Reads only these partitions. Only without a group, and for one topic. */
    public Builder<T> partitions(int... partitions) {
      options.clearPartitions();
      Arrays.stream(partitions).forEach(options::addPartitions);
      return this;
    }

    /** Limits how many records the broker sends ahead. The default is 2,000. */
    public Builder<T> maxUnacknowledged(int records) {
      Client.require(records > 0, "maxUnacknowledged must be positive");
      options.setMaxUnacknowledged(records);
      return this;
    }

    /** Returns when the broker has accepted the subscription. */
    public Subscription<T> open() {
      options.setSubscriberId(UUID.randomUUID().toString());
      var subscription = new Subscription<>(client, options.build(), codec);
      subscription.open();
      return client.adopt(subscription, subscription::close);
    }
  }
}
