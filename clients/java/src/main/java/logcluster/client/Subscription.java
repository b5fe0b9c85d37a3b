package logcluster.client;

import static java.util.Objects.requireNonNullElse;
import static java.util.concurrent.TimeUnit.SECONDS;
import static logcluster.v1.MessagingServiceGrpc.getSubscribeMethod;

import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ClientStreamTracer;
import io.grpc.ClientStreamTracer.StreamInfo;
import io.grpc.Deadline;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.Status;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.Queue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;
import java.util.function.Predicate;
import logcluster.v1.Acknowledgement;
import logcluster.v1.SubscribeOptions;
import logcluster.v1.SubscribeRequest;
import logcluster.v1.SubscribeResponse;
import logcluster.v1.TransactRequest;

/**
 * Reads topics, alone or as a member of a group, and reconnects for as long as it is open.
 *
 * <p>The current record or batch is acknowledged when you ask for the next, which {@code hasNext}
 * does, or by {@link #ack}. Leaving a loop by {@code break}, an exception or an interrupt does not
 * acknowledge it. One thread uses a subscription at a time, but any thread may close it.
 */
public final class Subscription<T> implements Iterable<Message<T>>, AutoCloseable {
  private static final String IN_USE = "another thread is using this subscription";

  private final Client client;
  private final SubscribeOptions options;
  private final Codec<T> codec;
  private final AtomicBoolean inUse = new AtomicBoolean();

  // The monitor guards the rest, and the stream.
  private final Map<Map.Entry<String, Integer>, Acknowledgement> latest = new HashMap<>();
  private List<Acknowledgement> current = List.of();
  private Transaction transaction;
  private Call stream;
  private Thread reader;
  private boolean hasAcknowledged;
  private boolean leaving;
  private volatile boolean closed;

  /** The current records, while an iterator has announced them but not returned them. */
  private volatile List<Message<T>> unseen = List.of();

  /** Whether the current records must be delivered again, instead of being acknowledged. */
  private volatile boolean withheld;

  Subscription(Client client, SubscribeOptions options, Codec<T> codec) {
    this.client = client;
    this.options = options;
    this.codec = codec;
    try {
      client.retry().run(retry -> await(retry, call -> call.responses > 0));
    } catch (RuntimeException e) {
      dropStream();
      throw e;
    }
    client.opened.add(this);
  }

  /** Iterates until the subscription is closed, starting with any unacknowledged record. */
  @Override
  public Iterator<Message<T>> iterator() {
    return loop(1, batch -> batch.get(0));
  }

  /** Like {@link #iterator}, but takes the records that have arrived, up to this many at a time. */
  public Iterable<List<Message<T>>> batches(int maxRecords) {
    return () -> loop(maxRecords, batch -> batch);
  }

  private synchronized <E> Iterator<E> loop(int maxRecords, Function<List<Message<T>>, E> element) {
    withheld = !current.isEmpty();
    unseen = List.of();
    return new Iterator<>() {
      @Override
      public boolean hasNext() {
        unseen = unseen.isEmpty() ? Subscription.this.next(maxRecords) : unseen;
        return !unseen.isEmpty();
      }

      @Override
      public E next() {
        if (!hasNext()) {
          throw new NoSuchElementException("the subscription is closed");
        }
        var batch = unseen;
        unseen = List.of();
        return element.apply(batch);
      }
    };
  }

  /** Acknowledges the current records, and waits for more. Returns none after {@link #close}. */
  public List<Message<T>> next(int maxRecords) {
    Client.require(maxRecords > 0, "maxRecords must be positive");
    Client.checkState(!inUse.getAndSet(true), IN_USE);
    try {
      // An interrupted loop body may have ended early.
      finishCurrent(!withheld && unseen.isEmpty() && !Thread.currentThread().isInterrupted());
      unseen = List.of();
      List<Message<T>> batch = List.of();
      while (batch.isEmpty() && !closed) {
        var arrived = new Retry(client.connection, Threads.FOREVER).run(r -> peek(r, maxRecords));
        // An undecodable record comes alone, so that skipping it skips no others.
        long decodable = arrived.stream().takeWhile(each -> each.message.isDecodable()).count();
        batch = take(arrived.stream().limit(Math.max(1, decodable)).toList());
      }
      return batch;
    } finally {
      inUse.set(false);
    }
  }

  /** Acknowledges the current record or batch now. Does not wait for the commit. */
  public synchronized void ack() {
    Client.checkState(!inUse.get(), IN_USE);
    if (unseen.isEmpty()) {
      finishCurrent(true);
    }
  }

  /**
   * Writes records and acknowledges the current record or batch atomically. Requires a group. After
   * false or an exception, unfinished input is delivered again, unless you {@link #ack} it.
   *
   * @return true if committed, or false if nothing was written because the input is no longer held
   */
  public boolean transact(List<? extends Output<?>> outputs) {
    var request = TransactRequest.newBuilder();
    synchronized (this) {
      if (closed && current.isEmpty()) {
        return false;
      }
      Client.checkState(
          !current.isEmpty() && unseen.isEmpty(), "there is no unacknowledged record");
      Client.checkState(!inUse.getAndSet(true), IN_USE);
      request.addAllAcknowledgements(current);
      withheld = true;
    }
    try {
      boolean committed = transaction.commit(request, outputs);
      if (committed) {
        finishCurrent(true);
      }
      return committed;
    } finally {
      synchronized (this) {
        inUse.set(false);
        notifyAll();
      }
    }
  }

  /**
   * Ends the iteration, commits what is acknowledged, and leaves the group. If another thread is
   * processing records, it first gets 10 seconds to finish them.
   *
   * @throws LogClusterException if the commit fails, so that records may be delivered again
   */
  @Override
  public synchronized void close() {
    stop();
    if (leaving) {
      Threads.uninterrupted(() -> Threads.await(this, () -> !client.opened.contains(this)));
      return;
    }
    leaving = true;
    try {
      Threads.uninterrupted(this::leave);
    } finally {
      client.opened.remove(this);
      dropStream();
    }
  }

  /** Ends the iteration. The calling thread cannot finish its records while it is closing. */
  synchronized void stop() {
    reader = reader == Thread.currentThread() ? null : reader;
    closed = true;
    notifyAll();
  }

  private void leave() {
    var patience = Deadline.after(10, SECONDS);
    Threads.await(this, patience, () -> current.isEmpty() || reader == null || !reader.isAlive());
    // A running transaction needs the connection to learn its outcome.
    Threads.await(this, () -> current.isEmpty() || !inUse.get());
    current = List.of();
    // With nothing to commit, leaving only saves the group a session timeout.
    var timeout = hasAcknowledged ? client.timeout : Duration.ofSeconds(2);
    try {
      if (!options.getGroup().isEmpty()) {
        new Retry(client.connection, timeout).run(this::commit);
      }
    } catch (LogClusterException e) {
      if (hasAcknowledged) {
        throw e.withDefinite(false);
      }
    }
  }

  private Call commit(Retry retry) {
    await(retry, call -> call.responses > 0 && call.error == null).report();
    if (!stream.halfClosed) {
      stream.halfClosed = true;
      stream.patienceMs = retry.attemptMs;
      stream.rpc.halfClose();
    }
    return await(retry, call -> call.committed);
  }

  /** Returns no records if the stream has only proved healthy, which resets the backoff. */
  private synchronized List<Buffered<T>> peek(Retry retry, int maxRecords) {
    if (closed) {
      return List.of();
    }
    long seen = stream == null ? 1 : Math.max(1, stream.responses);
    var source = await(retry, call -> closed || !call.buffer.isEmpty() || call.responses > seen);
    return source.buffer.stream().limit(maxRecords).toList();
  }

  /** Returns no records if they were discarded while being decoded. */
  private synchronized List<Message<T>> take(List<Buffered<T>> batch) {
    if (closed || batch.isEmpty() || stream.buffer.peek() != batch.get(0)) {
      return List.of();
    }
    batch.forEach(each -> stream.buffer.remove());
    current = batch.stream().map(Buffered::position).toList();
    transaction = new Transaction(client);
    reader = Thread.currentThread();
    return batch.stream().map(Buffered::message).toList();
  }

  private synchronized void finishCurrent(boolean processed) {
    var finished = current;
    current = List.of();
    withheld = false;
    if (!finished.isEmpty() && processed) {
      hasAcknowledged = true;
      finished.forEach(position -> latest.put(partitionOf(position), position));
    }
    if (!finished.isEmpty() && processed && !stream.repeatsCurrent) {
      stream.acknowledge(finished);
    } else if (!finished.isEmpty()) {
      dropStream();
    }
    notifyAll();
  }

  /** Opens a stream if there is none, and waits until it is ready. Throws if it breaks first. */
  private synchronized Call await(Retry retry, Predicate<Call> ready) {
    stream = stream == null ? new Call(retry.attemptMs) : stream;
    var call = stream;
    Threads.await(this, () -> ready.test(call) || call.error != null);
    if (!ready.test(call)) {
      dropStream();
      throw call.error;
    }
    return call;
  }

  private synchronized void dropStream() {
    if (stream != null) {
      stream.end(Failure.DISCONNECTED.error("the stream was cancelled", null));
    }
    stream = null;
    notifyAll();
  }

  private static Map.Entry<String, Integer> partitionOf(Acknowledgement position) {
    return Map.entry(position.getTopic(), position.getPartition());
  }

  private record Buffered<T>(Message<T> message, Acknowledgement position) {}

  /** One Subscribe call. The broker's window bounds its buffer. */
  private final class Call extends ClientCall.Listener<SubscribeResponse> {
    final ManagedChannel channel = client.connection.channel();
    final ClientCall<SubscribeRequest, SubscribeResponse> rpc;
    final Queue<Buffered<T>> buffer = new ArrayDeque<>();
    final Map<Map.Entry<String, Integer>, Acknowledgement> unreported = new HashMap<>();
    final Traffic traffic = new Traffic();
    final boolean repeatsCurrent = !current.isEmpty();
    int unreportedRecords;
    long responses;
    long patienceMs;
    boolean recalled;
    boolean halfClosed;
    boolean committed;
    LogClusterException error;

    Call(long attemptMs) {
      patienceMs = attemptMs;
      var traced = CallOptions.DEFAULT.withStreamTracerFactory(traffic);
      rpc = client.connection.newCall(channel, getSubscribeMethod(), traced);
      rpc.start(this, new Metadata());
      rpc.request(1);
      var first = SubscribeRequest.newBuilder().setOptions(options);
      rpc.sendMessage(first.addAllAcknowledgements(latest.values()).build());
      var timer = new Thread(this::keepAlive, "logcluster-subscription");
      timer.setDaemon(true);
      timer.start();
    }

    @Override
    public void onMessage(SubscribeResponse response) {
      synchronized (Subscription.this) {
        if (error != null) {
          return;
        }
        responses++;
        rpc.request(1);
        response.getPositionsList().forEach(start -> latest.put(partitionOf(start), start));
        for (var from : response.getPartitionsList()) {
          var position = Acknowledgement.newBuilder().setCursor(from.getCursor());
          position.setTopic(from.getTopic()).setPartition(from.getPartition());
          for (var record : from.getRecordsList()) {
            var message = new Message<>(from.getTopic(), from.getPartition(), record, codec);
            buffer.add(new Buffered<>(message, position.setOffset(record.getOffset()).build()));
          }
        }
        if (response.getRecall()) {
          buffer.clear();
          recalled = true;
          report();
        }
        Subscription.this.notifyAll();
      }
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      synchronized (Subscription.this) {
        if (error == null) {
          committed = halfClosed && status.isOk();
          end(
              status.isOk()
                  ? Failure.DISCONNECTED.error("the stream has ended", null)
                  : client.connection.failed(channel, status.asRuntimeException(trailers)));
        }
      }
    }

    void end(LogClusterException reason) {
      // If the credentials have worked before, the provider may have newer ones.
      if (responses > 0 && reason.name().equals(LogClusterException.AUTHENTICATION_FAILED)) {
        reason = Failure.NO_TOKEN.error("the credentials have expired", reason);
      }
      error = requireNonNullElse(error, reason);
      rpc.cancel("the stream is no longer used", null);
      buffer.clear();
      Subscription.this.notifyAll();
    }

    void acknowledge(List<Acknowledgement> positions) {
      positions.forEach(position -> unreported.put(partitionOf(position), position));
      unreportedRecords += positions.size();
      if (unreportedRecords >= buffer.size()) {
        report(); // The broker can refill its window while the other half is processed.
      }
    }

    void report() {
      if (error == null && !halfClosed) {
        var request = SubscribeRequest.newBuilder().addAllAcknowledgements(unreported.values());
        rpc.sendMessage(request.setRecalled(recalled && current.isEmpty()).build());
        recalled &= !current.isEmpty();
        unreported.clear();
        unreportedRecords = 0;
      }
    }

    /** Counts time in ticks, so that a pause of this process is not taken for a silent broker. */
    void keepAlive() {
      for (long tick = 1; error == null; tick++) {
        Threads.sleep(100);
        synchronized (Subscription.this) {
          boolean alive = traffic.seen.getAndSet(false) && !halfClosed;
          patienceMs = alive ? Retry.ATTEMPT_MS : patienceMs - 100;
          if (patienceMs <= 0) {
            onClose(Status.DEADLINE_EXCEEDED.withDescription("no response"), new Metadata());
          } else if (!unreported.isEmpty() || tick % 20 == 0) {
            report();
          }
        }
      }
      // A member that the group has removed may be stuck, and must not take partitions again.
      boolean removed = error.name().equals("Disconnected") && error.getCause() == null;
      while (error.isRetriable() && !removed && !reconnect()) {
        Threads.sleep(200);
      }
    }

    /** Keeps the partitions while the application is busy. Returns false to be called again. */
    boolean reconnect() {
      synchronized (Subscription.this) {
        try {
          if (stream == this && !current.isEmpty() && !inUse.get()) {
            stream = new Call(Retry.ATTEMPT_MS);
          }
          return stream != this || current.isEmpty();
        } catch (LogClusterException noToken) {
          return false;
        }
      }
    }
  }

  /** Notices parts of a response, because a whole one can take long on a slow link. */
  private static final class Traffic extends ClientStreamTracer.Factory {
    final AtomicBoolean seen = new AtomicBoolean();

    @Override
    public ClientStreamTracer newClientStreamTracer(StreamInfo info, Metadata headers) {
      return new ClientStreamTracer() {
        @Override
        public void inboundWireSize(long bytes) {
          seen.set(true);
        }
      };
    }
  }
}
