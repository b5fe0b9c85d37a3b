package logcluster.client;

import static logcluster.v1.MessagingServiceGrpc.getSettleMethod;

import io.grpc.Deadline;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import logcluster.v1.ReceiptAction;
import logcluster.v1.ReceiptOutcome;
import logcluster.v1.SettleRequest;

/** Sends a worker's settlements and extensions. Those that arrive during a call share the next. */
final class Settler {
  private static final int MAX_ACTIONS = 1_000;
  private static final int MAX_REQUEST_BYTES = 2 << 20;

  private static final class Pending {
    final CompletableFuture<ReceiptOutcome> result = new CompletableFuture<>();
    final ReceiptAction action;
    final int partition;
    final Deadline deadline;
    boolean mayHaveApplied;

    Pending(ReceiptAction action, int partition, Deadline deadline) {
      this.action = action;
      this.partition = partition;
      this.deadline = deadline;
    }
  }

  private final Client client;
  private final SettleRequest template;
  private volatile long attemptMs = Retry.ATTEMPT_MS;

  // The monitor guards the rest.
  private final Queue<Pending> fresh = new ArrayDeque<>();

  /** A call fails as a whole, so each partition is repeated alone, in case one is offline. */
  private final Map<Integer, Queue<Pending>> repeats = new LinkedHashMap<>();

  private boolean sendingFresh;
  private boolean sendingRepeats;

  Settler(Client client, SettleRequest template) {
    this.client = client;
    this.template = template;
  }

  /** If a broker hangs, a lease must leave time to ask another. */
  void setLease(long leaseMs) {
    attemptMs = Math.clamp(leaseMs / 3, 500, Retry.ATTEMPT_MS);
  }

  /** The future is completed without any lock. */
  synchronized CompletableFuture<ReceiptOutcome> submit(ReceiptAction action, int partition) {
    var pending = new Pending(action, partition, Threads.after(client.timeout));
    fresh.add(pending);
    if (!sendingFresh) {
      sendingFresh = true;
      Threads.POOL.execute(this::sendFresh);
    }
    return pending.result;
  }

  private void sendFresh() {
    for (var group = takeFresh(); !group.isEmpty(); group = takeFresh()) {
      var retry = newRetry();
      var obstacle = call(group, retry);
      if (obstacle != null) {
        Threads.sleep(retry.nextPauseMs(obstacle));
      }
    }
  }

  private void sendRepeats() {
    var retry = newRetry();
    for (var group = takeRepeats(); !group.isEmpty(); group = takeRepeats()) {
      var obstacle = call(group, retry);
      if (obstacle != null) {
        Threads.sleep(retry.nextPauseMs(obstacle));
      }
    }
  }

  private Retry newRetry() {
    var retry = new Retry(client.connection, Threads.FOREVER);
    retry.attemptMs = attemptMs;
    return retry;
  }

  private synchronized List<Pending> takeFresh() {
    sendingFresh = !fresh.isEmpty();
    return takeFrom(fresh);
  }

  private synchronized List<Pending> takeRepeats() {
    sendingRepeats = !repeats.isEmpty();
    if (!sendingRepeats) {
      return List.of();
    }
    int partition = repeats.keySet().iterator().next();
    var queue = repeats.remove(partition);
    var group = takeFrom(queue);
    if (!queue.isEmpty()) {
      repeats.put(partition, queue);
    }
    return group;
  }

  private static List<Pending> takeFrom(Queue<Pending> queue) {
    var group = new ArrayList<Pending>();
    int bytes = 0;
    while (!queue.isEmpty() && group.size() < MAX_ACTIONS && bytes < MAX_REQUEST_BYTES) {
      bytes += queue.element().action.getSerializedSize();
      group.add(queue.remove());
    }
    return group;
  }

  /** Returns why the actions must be repeated, or null. */
  private LogClusterException call(List<Pending> group, Retry retry) {
    var request = template.toBuilder();
    group.forEach(pending -> request.addActions(pending.action));
    try {
      var response = retry.callOnce(getSettleMethod(), request.build(), group.get(0).deadline);
      for (int i = 0; i < group.size(); i++) {
        group.get(i).result.complete(response.getOutcomes(i));
      }
      return null;
    } catch (LogClusterException e) {
      group.forEach(pending -> onError(pending, e));
      return Retry.isWorthwhile(e) ? e : null;
    } catch (RuntimeException | Error e) {
      var error = Failure.UNKNOWN.error("cannot settle: " + e, e);
      group.forEach(pending -> onError(pending, error));
      return null;
    }
  }

  private void onError(Pending pending, LogClusterException error) {
    pending.mayHaveApplied |= !error.isDefinite();
    if (!Retry.isWorthwhile(error) || pending.deadline.isExpired()) {
      pending.result.completeExceptionally(error.withDefinite(!pending.mayHaveApplied));
      return;
    }
    synchronized (this) {
      repeats.computeIfAbsent(pending.partition, partition -> new ArrayDeque<>()).add(pending);
      if (!sendingRepeats) {
        sendingRepeats = true;
        Threads.POOL.execute(this::sendRepeats);
      }
    }
  }
}
