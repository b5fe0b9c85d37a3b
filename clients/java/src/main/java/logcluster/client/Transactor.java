package logcluster.client;

import static java.util.Objects.requireNonNullElse;
import static logcluster.v1.MessagingServiceGrpc.getTransactMethod;

import com.google.protobuf.ByteString;
import java.util.Collection;
import java.util.Comparator;
import java.util.Deque;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.function.Consumer;
import logcluster.client.Delivery.State;
import logcluster.v1.TransactOutcome;
import logcluster.v1.TransactRequest;
import logcluster.v1.TransactResponse;

/** Commits transactions. Each concurrent one needs its own token. */
final class Transactor {
  private final Deque<ByteString> freeTokens = new ConcurrentLinkedDeque<>();
  private final Connection connection;
  private final String prefix;

  Transactor(Connection connection, String prefix) {
    this.connection = connection;
    this.prefix = prefix;
  }

  boolean transact(Collection<? extends Delivery<?>> deliveries, Consumer<Transaction> body) {
    var inputs =
        deliveries.stream().distinct().sorted(Comparator.comparingLong(Delivery::offset)).toList();
    var request = TransactRequest.newBuilder().setTransactionalIdPrefix(prefix);
    var outcome = State.FAILED;
    try {
      for (var input : inputs) {
        if (!input.enlist(request)) {
          return false;
        }
      }
      request.addAllOutputs(Transaction.collect(body));
      if (request.build().getSerializedSize() > Connection.MAX_MESSAGE_BYTES) {
        throw Failure.TOO_LARGE.error("the transaction exceeds 16 MiB");
      }
      outcome = State.IN_DOUBT;
      if (commit(request)) {
        outcome = State.ACKNOWLEDGED;
      }
      return outcome == State.ACKNOWLEDGED;
    } catch (LogClusterException e) {
      if (e.isDefinite()) {
        outcome = State.FAILED;
      }
      throw e;
    } finally {
      for (var input : inputs) {
        input.conclude(request, outcome);
      }
    }
  }

  private boolean commit(TransactRequest.Builder request) {
    var retry = connection.retry();
    request.setToken(requireNonNullElse(freeTokens.poll(), ByteString.EMPTY));
    while (true) {
      var response =
          connection.call(
              getTransactMethod(), retry, () -> request.setIsRetry(retry.isRepeated()).build());
      if (response.getOutcome() != TransactOutcome.TRANSACT_OUTCOME_REPEAT) {
        freeTokens.push(response.getToken());
        return switch (response.getOutcome()) {
          case TRANSACT_OUTCOME_COMMITTED -> true;
          case TRANSACT_OUTCOME_INPUT_LOST -> false;
          case TRANSACT_OUTCOME_REFUSED -> throw reason(response).withDefinite(true);
          default -> throw Failure.UNKNOWN.error("unknown outcome " + response.getOutcomeValue());
        };
      }
      request.setToken(response.getToken());
      Threads.sleep(retry.renewed(reason(response)));
    }
  }

  private static LogClusterException reason(TransactResponse response) {
    return response.hasError()
        ? new LogClusterException(response.getError(), null)
        : Failure.TIMED_OUT.error("the transaction has not started");
  }
}
