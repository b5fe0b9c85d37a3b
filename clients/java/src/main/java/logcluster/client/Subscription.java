package logcluster.client;

import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Deadline;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.NoSuchElementException;
import java.util.function.Consumer;
import java.util.function.Function;
import logcluster.client.Deliveries.Delivery;
import logcluster.client.Deliveries.State;
import logcluster.v1.SubscribeOptions;
import logcluster.v1.TransactRequest;

/**
 * Reads topics, alone or as a member of a group, and reconnects for as long as it is open.
 *
 * <p>By default, the current record or batch is acknowledged when you ask for the next, which
 * {@code hasNext} does, or by {@link #ack}. Leaving a loop by {@code break}, an exception or an
 * interrupt does not acknowledge it. One thread reads at a time, but any thread may acknowledge a
 * message or close the subscription.
 */
public final class Subscription<T> extends Resource implements Iterable<Message<T>> {
  /** Processes one record. */
  public interface Handler<T> {
    /** Returning acknowledges the record, once its sends are stored. */
    void handle(Message<T> message) throws Exception;
  }

  private static final String IN_USE = "another thread is using this subscription";

  private final Client client;
  private final SubscribeOptions options;
  private final AckMode mode;
  private final Feed<T> feed;

  // The feed's monitor guards the rest.
  private final Processor<T> processor;
  private List<Delivery<T>> current = List.of();
  private Transaction transaction;
  private Thread reader;
  private boolean inUse;
  private boolean closed;
  private boolean closedByHandler;
  private boolean leaving;
  private boolean aborted;

  /** Whether the current records must be delivered again, instead of being acknowledged. */
  private boolean withheld;

  /** The current records, while an iterator has announced them but not returned them. */
  private volatile List<Message<T>> unseen = List.of();

  Subscription(Client client, SubscribeOptions options, Codec<T> codec, AckMode mode) {
    this.client = client;
    this.options = options;
    this.mode = mode;
    feed = new Feed<>(client, options, codec);
    processor = new Processor<>(this, feed);
    feed.start();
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

  private <E> Iterator<E> loop(int maxRecords, Function<List<Message<T>>, E> element) {
    synchronized (feed) {
      withholdCurrent();
    }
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

  /**
   * Acknowledges the current records unless that is manual, and waits for more. Returns none after
   * {@link #close}.
   *
   * @throws LogClusterException also if a send has failed an acknowledgement. The next call then
   *     continues with that record.
   */
  public List<Message<T>> next(int maxRecords) {
    Client.require(maxRecords > 0, "maxRecords must be positive");
    synchronized (feed) {
      Client.checkState(!inUse, IN_USE);
      leaveCurrent();
      inUse = true;
    }
    try {
      while (true) {
        List<Message<T>> arrived;
        synchronized (feed) {
          arrived = peek(maxRecords);
          if (arrived.size() <= 1) {
            return take(arrived);
          }
        }
        // An undecodable record comes alone, so that skipping it skips no others.
        int decodable = (int) arrived.stream().takeWhile(Message::isDecodable).count();
        synchronized (feed) {
          var first = feed.deliveries.ready.peek();
          if (!closed && !feed.hasFailure() && first != null && first.message == arrived.get(0)) {
            return take(arrived.subList(0, Math.max(1, decodable)));
          }
        }
      }
    } finally {
      release();
    }
  }

  /** Acknowledges the current record or batch now. Does not wait for the commit. */
  public void ack() {
    synchronized (feed) {
      Client.checkState(!inUse, IN_USE);
      if (unseen.isEmpty()) {
        current.forEach(feed::finish);
        current = List.of();
      }
    }
  }

  /** Like {@link #process(Handler, Consumer)}, with one handler at a time. */
  public void process(Handler<T> handler) {
    process(handler, options -> {});
  }

  /**
   * Calls the handler for each record, on background threads, until the subscription is closed.
   * Records with the same key and partition run one after the other.
   *
   * <p>A failure that is not retried, or an interrupt, starts no further record and waits for the
   * running handlers. The failure is then thrown, a checked one inside a {@code
   * CompletionException}, and its record stays unacknowledged.
   *
   * @param configure sets the options, as in {@code o -> o.concurrency(16).retry()}
   */
  public void process(Handler<T> handler, Consumer<ProcessOptions<T>> configure) {
    var settings = new ProcessOptions<T>();
    configure.accept(settings);
    synchronized (feed) {
      Client.checkState(!inUse, IN_USE);
      withholdCurrent();
      leaveCurrent();
      inUse = true;
      processor.activate(handler, settings);
    }
    try {
      processor.run();
    } finally {
      release();
    }
    synchronized (feed) {
      if (closedByHandler) {
        close();
      }
    }
  }

  /**
   * Waits for the client's sends, and then writes records and acknowledges the current record or
   * batch atomically. Requires a group, and that the earlier records of its partitions are
   * acknowledged. After false or an exception, unfinished input is delivered again, unless you
   * {@link #ack} it.
   *
   * @return true if committed, or false if nothing was written because the input is no longer held
   */
  public boolean transact(List<? extends Output<?>> outputs) {
    List<Delivery<T>> inputs;
    synchronized (feed) {
      inputs = current.stream().filter(delivery -> delivery.window != null).toList();
      if (closed && inputs.isEmpty()) {
        return false;
      }
      Client.checkState(!inputs.isEmpty() && unseen.isEmpty(), "there is no unacknowledged record");
      Client.checkState(!inUse, IN_USE);
      inUse = withheld = true;
    }
    try {
      var request = prepare(inputs);
      boolean committed = request != null && transaction.commit(request, outputs);
      synchronized (feed) {
        feed.measure(inputs.get(0));
        if (committed) {
          inputs.forEach(feed::finishCommitted);
          current = List.of();
        }
      }
      return committed;
    } finally {
      release();
    }
  }

  /** Returns null if an input is known to be lost. */
  private TransactRequest.Builder prepare(List<Delivery<T>> inputs) {
    Sends.Window window;
    synchronized (feed) {
      window = inputs.get(0).window;
    }
    var fault = window == null ? null : window.await();
    if (fault != null) {
      throw fault.error().copy();
    }
    synchronized (feed) {
      // The commit covers the earlier records of each partition, too.
      feed.awaitOutputs();
      feed.throwFailedOutput();
      var bounds = new LinkedHashMap<Object, Delivery<T>>();
      var request = TransactRequest.newBuilder();
      for (var input : inputs) {
        if (input.state != State.OPEN) {
          return null;
        }
        if (!bounds.containsKey(input.partition)) {
          Client.checkState(feed.deliveries.isFirst(input), "an earlier record is unacknowledged");
          request.addAcknowledgements(input.acknowledgement());
          bounds.put(input.partition, null);
        } else {
          bounds.put(input.partition, input);
        }
      }
      for (var last : bounds.values()) {
        if (last != null) {
          request.addAcknowledgements(last.acknowledgement());
        }
      }
      return request;
    }
  }

  /**
   * Ends the iteration, commits what is acknowledged, and leaves the group. It waits for running
   * handlers, and gives another thread's loop 10 seconds to finish its records. In a handler, it
   * returns at once, and {@link #process} does the rest.
   *
   * @throws LogClusterException if the commit or a send fails, so that records come again
   */
  @Override
  public void close() {
    synchronized (feed) {
      stop();
      if (Threads.CALLER.get() == this || (Producer.isCallback() && processor.isActive())) {
        closedByHandler = true;
        return;
      }
      if (leaving) {
        Threads.uninterrupted(() -> Threads.await(feed, () -> !client.opened.contains(this)));
        return;
      }
      leaving = true;
      try {
        Threads.uninterrupted(this::leave);
      } finally {
        client.opened.remove(this);
        feed.end();
      }
    }
  }

  /** Ends the iteration. The calling thread cannot finish its records while it is closing. */
  @Override
  void stop() {
    synchronized (feed) {
      reader = reader == Thread.currentThread() ? null : reader;
      closed = true;
      processor.stop();
      feed.stop();
    }
  }

  @Override
  String abort() {
    synchronized (feed) {
      int unfinished = feed.openCount() + feed.heldBackCount();
      aborted = true;
      stop();
      processor.abort();
      feed.giveUpOutputs(Failure.TIMED_OUT.error("the subscription was closed first", null));
      String topics = String.join(", ", options.getTopicsList());
      return unfinished == 0 ? "the commit for " + topics : unfinished + " records of " + topics;
    }
  }

  private void leave() {
    Threads.awaitUnlessExiting(feed, () -> !processor.isActive());
    Threads.await(
        feed,
        Deadline.after(10, SECONDS),
        () -> aborted || feed.openCount() == 0 || reader == null || !reader.isAlive());
    // A running transaction needs the connection to learn its outcome.
    Threads.await(feed, () -> aborted || current.isEmpty() || !inUse);
    current.forEach(feed::withdraw);
    current = List.of();
    feed.awaitOutputs();
    feed.leave();
    feed.throwFailedOutput();
  }

  /** A new loop starts with the records that the previous one has left. */
  private void withholdCurrent() {
    withheld |= mode == AckMode.AUTOMATIC || !unseen.isEmpty();
    unseen = List.of();
  }

  private void leaveCurrent() {
    boolean isAutomatic = mode == AckMode.AUTOMATIC;
    // An interrupted loop body may have ended early.
    if (withheld || !unseen.isEmpty() || (isAutomatic && Thread.currentThread().isInterrupted())) {
      feed.redeliver(current);
    } else if (isAutomatic) {
      current.forEach(feed::finish);
    }
    current = List.of();
    unseen = List.of();
    withheld = false;
  }

  /** Waits for records. Returns none if the subscription is closed. */
  private List<Message<T>> peek(int maxRecords) {
    Threads.checkInterrupt();
    var ready = feed.deliveries.ready;
    if (!closed && ready.isEmpty()) {
      feed.setHungry(true);
      try {
        Threads.await(feed, () -> closed || feed.hasFailure() || !ready.isEmpty());
      } finally {
        feed.setHungry(false);
      }
    }
    if (closed) {
      return List.of();
    }
    feed.throwFailure();
    var arrived = new ArrayList<Message<T>>(Math.min(maxRecords, ready.size()));
    for (var each = ready.iterator(); each.hasNext() && arrived.size() < maxRecords; ) {
      arrived.add(each.next().message);
    }
    return arrived;
  }

  private List<Message<T>> take(List<Message<T>> messages) {
    current = new ArrayList<>(messages.size());
    while (current.size() < messages.size()) {
      var delivery = feed.deliveries.ready.remove();
      feed.handOut(delivery);
      current.add(delivery);
    }
    transaction = new Transaction(client);
    reader = messages.isEmpty() ? reader : Thread.currentThread();
    return List.copyOf(messages);
  }

  private void release() {
    synchronized (feed) {
      inUse = false;
      if (closed) {
        feed.notifyAll();
      }
    }
  }
}
