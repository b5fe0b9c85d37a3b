package logcluster.client;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.Comparator.comparing;
import static java.util.Comparator.comparingLong;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.protobuf.ByteString;
import io.grpc.Deadline;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletionException;
import logcluster.client.Deliveries.Delivery;
import logcluster.client.Deliveries.State;

/**
 * Runs a subscription's handlers. Any free slot takes any record whose key is free. The feed's
 * monitor guards it. It outlasts a call of {@code process}, as a hung handler can.
 */
final class Processor<T> {
  private static final int TICK_MS = 25;
  private static final long FIRST_RETRY_MS = 100;
  private static final long LAST_RETRY_MS = 30_000;

  private record Key(Object partition, ByteString bytes) {}

  /** A record with its attempts. */
  private final class Task {
    final Delivery<T> delivery;
    final Message<T> message;
    final Key key;
    Invocation invocation;
    Deadline due;
    int failures;

    /** Whether its handler has failed, and it keeps its slot only until the rule has decided. */
    boolean isJudged;

    /** From the start of its handler until {@link #release}. */
    boolean isStarted;

    Task(Delivery<T> delivery) {
      this.delivery = delivery;
      message = delivery.message;
      var record = message.record();
      key = record.hasKey() ? new Key(delivery.partition, record.getKey()) : null;
    }
  }

  /** One call of the handler. After a time limit, its task can have a later one. */
  private final class Attempt {
    final Task task;
    final Invocation invocation;
    final Subscription.Handler<T> handler;

    Attempt(Task task, Subscription.Handler<T> handler) {
      this.task = task;
      invocation = task.invocation;
      this.handler = handler;
    }
  }

  private final Resource owner;
  private final Feed<T> feed;
  private final Deliveries<T> deliveries;

  /** The records behind each key that is runnable, running or to be retried. */
  private final Map<Key, Queue<Task>> keys = new HashMap<>();

  private final Queue<Task> runnable = new ArrayDeque<>();
  private final Queue<Task> retries = new PriorityQueue<>(comparing(task -> task.due));
  private final Set<Task> running = new LinkedHashSet<>();

  /** Handlers that were cancelled for good and have not returned. Their results are ignored. */
  private final Set<Invocation> abandoned = new HashSet<>();

  private Subscription.Handler<T> handler;
  private ProcessOptions<T> options;
  private long generation;
  private Throwable failure;

  /** Null until the stop. Then, until when records in gaps may still be started. */
  private Deadline stopping;

  Processor(Resource owner, Feed<T> feed) {
    this.owner = owner;
    this.feed = feed;
    deliveries = feed.deliveries;
  }

  boolean isActive() {
    return handler != null;
  }

  void activate(Subscription.Handler<T> handler, ProcessOptions<T> options) {
    this.handler = handler;
    this.options = options;
    failure = null;
  }

  /** Runs until a stop or a failure. The caller does not hold the monitor. */
  void run() {
    boolean interrupted = false;
    for (var overdue = new ArrayList<Task>(); ; overdue.clear()) {
      synchronized (feed) {
        if (Thread.interrupted()) {
          interrupted = true;
          fail(new CancellationException("the thread was interrupted"));
        }
        dispatch();
        if (running.isEmpty() && (isHalted() || (stopping != null && runnable.isEmpty()))) {
          break;
        }
        awaitChange();
        takeOverdue(overdue);
      }
      for (var task : overdue) {
        onFailure(task, task.invocation.expire(options.timeLimitMs));
      }
    }
    try {
      conclude();
    } finally {
      if (interrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }

  /** Starts only the records that close gaps, so that the next member repeats nothing. */
  void stop() {
    if (stopping == null) {
      stopping = Deadline.after(Feed.MAX_GAP_FILLING_MS, MILLISECONDS);
      deliveries.dropUntouched();
    }
  }

  /** Cancels the running handlers, and leaves their records unacknowledged. */
  void abort() {
    stopping = Deadline.after(0, MILLISECONDS);
    for (var task : running) {
      task.invocation.cancel();
      abandoned.add(task.invocation);
      if (feed.withdraw(task.delivery)) {
        deliveries.drop(task.delivery);
      }
    }
    running.clear();
  }

  private void conclude() {
    Throwable thrown;
    synchronized (feed) {
      thrown = failure;
      handler = null;
      feed.setHungry(false);
      if (stopping == null) {
        feed.reopen(); // A later read needs the records that were waiting here.
      }
      deliveries.dropWaiting();
      forgetDropped();
      feed.notifyAll();
      if (thrown == null) {
        feed.throwFailure();
        return;
      }
    }
    if (thrown instanceof Error error) {
      throw error;
    }
    throw thrown instanceof RuntimeException error ? error : new CompletionException(thrown);
  }

  private void awaitChange() {
    boolean hasTimers = !retries.isEmpty() || options.timeLimitMs > 0 || stopping != null;
    try {
      feed.wait(hasTimers ? TICK_MS : 0);
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }

  private void takeOverdue(List<Task> overdue) {
    for (var each = running.iterator(); each.hasNext(); ) {
      var task = each.next();
      if (!task.invocation.exceeds(options.timeLimitMs)) {
        return;
      } else if (!task.isJudged) {
        each.remove();
        abandoned.add(task.invocation);
        overdue.add(task);
      }
    }
  }

  private boolean isHalted() {
    return !isActive()
        || failure != null
        || feed.hasFailure()
        || (stopping != null && stopping.isExpired());
  }

  private boolean isDraining() {
    return stopping != null || feed.isRecalled();
  }

  private boolean hasFreeSlot() {
    int stuck = Math.max(0, abandoned.size() - Invocation.MAX_ABANDONED);
    return running.size() + stuck < options.concurrency;
  }

  private void dispatch() {
    for (var attempt = startNext(); attempt != null; attempt = startNext()) {
      var first = attempt;
      Threads.HANDLERS.execute(() -> work(first));
    }
    if (isActive()) {
      feed.setHungry(!isHalted() && stopping == null && hasFreeSlot());
    }
  }

  private Attempt startNext() {
    forgetDropped();
    while (!retries.isEmpty() && (isDraining() || retries.element().due.isExpired())) {
      var task = retries.remove();
      if (isDraining()) {
        giveUp(task);
      } else {
        runnable.add(task);
      }
    }
    while (!isHalted() && hasFreeSlot()) {
      while (runnable.isEmpty() && stopping == null && !deliveries.ready.isEmpty()) {
        try {
          admit(new Task(deliveries.ready.remove()));
        } catch (LogClusterException damaged) {
          fail(damaged);
          return null;
        }
      }
      var task = firstOfKey(runnable.poll());
      if (task == null) {
        return null;
      } else if (task.delivery.state != State.WAITING) {
        giveUp(task);
        continue;
      }
      feed.handOut(task.delivery);
      task.invocation = new Invocation(task.delivery.window);
      task.isJudged = false;
      task.isStarted = true;
      task.delivery.repeat = () -> repeat(task);
      running.add(task);
      return new Attempt(task, handler);
    }
    return null;
  }

  /** Lets a repeated record go ahead of a later one that has got its key but not started. */
  private Task firstOfKey(Task task) {
    var behind = task == null || task.key == null ? null : keys.get(task.key);
    if (behind == null
        || behind.isEmpty()
        || behind.element().delivery.offset >= task.delivery.offset) {
      return task;
    }
    behind.add(task);
    return behind.remove();
  }

  /** Runs a finished record again, because another handler's failed send may be its output. */
  private void repeat(Task task) {
    var delivery = task.delivery;
    if (isDraining() || !delivery.isCurrent) {
      deliveries.drop(delivery);
    } else if (!isActive()) {
      deliveries.rewind(delivery);
      feed.reopen();
    } else {
      delivery.state = State.WAITING;
      task.due = Deadline.after(0, MILLISECONDS);
      if (!task.isStarted) {
        forgetDropped();
        admit(task);
      }
    }
  }

  private void admit(Task task) {
    var behind = task.key == null ? null : keys.get(task.key);
    if (behind != null) {
      behind.add(task);
      return;
    }
    if (task.key != null) {
      keys.put(task.key, new PriorityQueue<>(1, comparingLong(each -> each.delivery.offset)));
    }
    runnable.add(task);
  }

  /** The broker delivers the dropped records again, in their order. */
  private void forgetDropped() {
    if (generation != deliveries.generation) {
      generation = deliveries.generation;
      runnable.forEach(task -> keys.remove(task.key));
      retries.forEach(task -> keys.remove(task.key));
      runnable.clear();
      retries.clear();
      keys.values().forEach(Queue::clear);
    }
  }

  /** Keeps its thread for as long as records are runnable. */
  private void work(Attempt first) {
    for (var attempt = first; attempt != null; ) {
      var task = attempt.task;
      var thrown = invoke(attempt);
      synchronized (feed) {
        boolean counts = !abandoned.remove(attempt.invocation);
        if (counts && thrown == null) {
          running.remove(task);
          feed.finish(task.delivery);
          release(task);
        } else if (counts) {
          task.isJudged = true;
        }
        if (!counts || thrown == null) {
          attempt = takeOver();
          continue;
        }
      }
      onFailure(task, thrown);
      return;
    }
  }

  private Attempt takeOver() {
    var next = startNext();
    dispatch();
    if (next == null && (isHalted() || stopping != null || !retries.isEmpty())) {
      feed.notifyAll();
    }
    return next;
  }

  private Throwable invoke(Attempt attempt) {
    attempt.invocation.enter(owner);
    try {
      var trace = attempt.task.message.enterTrace();
      try (trace) {
        attempt.handler.handle(attempt.task.message);
      }
      Threads.checkInterrupt(); // An interrupted handler may have returned early.
      return null;
    } catch (Throwable thrown) {
      return Job.unwrap(thrown);
    } finally {
      attempt.invocation.leave();
    }
  }

  /** Asks the application's rule, so the caller does not hold the monitor. */
  private void onFailure(Task task, Throwable error) {
    boolean repeats = false;
    try {
      repeats = options.retry.shouldRetry(task.message, error, ++task.failures);
    } catch (RuntimeException | Error e) {
      if (e != error) {
        error.addSuppressed(e);
      }
    }
    long delayMs = Math.min(FIRST_RETRY_MS << Math.min(task.failures - 1, 16), LAST_RETRY_MS);
    if (repeats) {
      Client.LOG.log(WARNING, "Retrying " + task.message + " in " + delayMs + " ms", error);
    }
    synchronized (feed) {
      running.remove(task);
      if (!repeats) {
        fail(error);
      }
      if (feed.withdraw(task.delivery)) {
        task.due = Deadline.after(delayMs, MILLISECONDS);
        task.delivery.state = State.WAITING;
        // A record of an earlier stream may belong to another member now.
        if (!repeats || !task.delivery.isCurrent) {
          deliveries.drop(task.delivery);
        }
      }
      release(task);
      dispatch();
      feed.notifyAll();
    }
  }

  private void fail(Throwable error) {
    if (failure == null) {
      failure = error;
    } else if (failure != error && !(error instanceof CancellationException)) {
      Client.LOG.log(WARNING, "Another handler has failed too", error);
    }
  }

  /** Passes the key on, unless the record is to be retried. */
  private void release(Task task) {
    task.isStarted = false;
    forgetDropped();
    switch (task.delivery.state) {
      case WAITING -> retries.add(task);
      case DROPPED -> giveUp(task);
      default -> passOn(task.key);
    }
  }

  /** While no more records arrive, the later ones of its key must not overtake it. */
  private void giveUp(Task task) {
    deliveries.drop(task.delivery);
    if (task.key != null && isDraining()) {
      keys.remove(task.key).forEach(behind -> deliveries.drop(behind.delivery));
    } else {
      passOn(task.key);
    }
  }

  private void passOn(Key key) {
    var next = key == null ? null : keys.get(key).poll();
    if (next == null) {
      keys.remove(key);
    } else {
      runnable.add(next);
    }
  }
}
