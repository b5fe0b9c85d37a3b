package logcluster.client;

import static java.util.Objects.requireNonNull;
import static logcluster.v1.MessagingServiceGrpc.getSettleMethod;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import logcluster.v1.ReceiptAction;
import logcluster.v1.ReceiptOutcome;
import logcluster.v1.SettleRequest;

/** Ends and extends the leases of one queue. */
final class Leases {
  static final int MAX_PER_CALL = 1_000;

  private record Waiting(ReceiptAction action, CompletableFuture<ReceiptOutcome> outcome) {}

  final Connection connection;
  final String group;
  final String topic;

  private final Queue<Waiting> waiting = new ArrayDeque<>();
  private boolean sending;

  Leases(Connection connection, String group, String topic) {
    this.connection = connection;
    this.group = requireNonNull(group);
    this.topic = requireNonNull(topic);
  }

  ReceiptOutcome settle(ReceiptAction action, Retry retry) {
    return call(List.of(action), retry).get(0);
  }

  /** Shares a call with concurrent acknowledgements. Other actions may be urgent, or invalid. */
  ReceiptOutcome acknowledge(ReceiptAction action) {
    var outcome = new CompletableFuture<ReceiptOutcome>();
    synchronized (this) {
      waiting.add(new Waiting(action, outcome));
      if (!sending) {
        Threads.POOL.execute(this::drain);
        sending = true;
      }
    }
    return Threads.get(outcome);
  }

  private void drain() {
    for (var batch = nextBatch(); !batch.isEmpty(); batch = nextBatch()) {
      try {
        var actions = batch.stream().map(Waiting::action).toList();
        var outcomes = call(actions, connection.retry()).iterator();
        batch.forEach(entry -> entry.outcome.complete(outcomes.next()));
      } catch (RuntimeException | Error e) {
        batch.forEach(entry -> entry.outcome.completeExceptionally(e));
      }
    }
  }

  private synchronized List<Waiting> nextBatch() {
    var batch = new ArrayList<Waiting>();
    while (batch.size() < MAX_PER_CALL && !waiting.isEmpty()) {
      batch.add(waiting.remove());
    }
    sending = !batch.isEmpty();
    return batch;
  }

  private List<ReceiptOutcome> call(List<ReceiptAction> actions, Retry retry) {
    var request = SettleRequest.newBuilder().setGroup(group).setTopic(topic).addAllActions(actions);
    return connection.call(getSettleMethod(), retry, request::build).getOutcomesList();
  }
}
