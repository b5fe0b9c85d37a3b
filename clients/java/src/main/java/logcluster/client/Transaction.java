package logcluster.client;

import static java.util.Objects.requireNonNullElse;
import static java.util.stream.Collectors.groupingBy;
import static java.util.stream.Collectors.mapping;
import static java.util.stream.Collectors.toList;
import static logcluster.v1.MessagingServiceGrpc.getTransactMethod;

import com.google.protobuf.ByteString;
import java.util.List;
import logcluster.v1.TransactOutcome;
import logcluster.v1.TransactRequest;

/** The attempts to commit one input. Another is possible only after a definite failure. */
final class Transaction {
  private final Client client;
  private boolean spent;

  Transaction(Client client) {
    this.client = client;
  }

  boolean commit(TransactRequest.Builder request, List<? extends Output<?>> outputs) {
    if (spent) {
      return false;
    }
    outputs.stream()
        .collect(
            groupingBy(Output::topic, mapping(each -> each.encode(client.propagator), toList())))
        .forEach((topic, all) -> request.addOutputsBuilder().setTopic(topic).addAllRecords(all));
    if (request.build().getSerializedSize() > 16 << 20) {
      throw Failure.TOO_LARGE.error("the transaction exceeds 16 MiB", null);
    }
    request.setTransactionalIdPrefix(client.transactionalIdPrefix);
    request.setToken(requireNonNullElse(client.transactionTokens.poll(), ByteString.EMPTY));
    try {
      spent = true;
      return call(request, client.retry());
    } catch (LogClusterException e) {
      spent = !e.isDefinite();
      throw e;
    }
  }

  private boolean call(TransactRequest.Builder request, Retry retry) {
    var reason = Failure.TIMED_OUT.error("the transaction has not started", null);
    while (true) {
      var reply = retry.call(getTransactMethod(), () -> request.setIsRetry(retry.repeated).build());
      reason = reply.hasError() ? new LogClusterException(reply.getError(), null) : reason;
      if (reply.getOutcome() != TransactOutcome.TRANSACT_OUTCOME_REPEAT) {
        client.transactionTokens.push(reply.getToken());
        return switch (reply.getOutcome()) {
          case TRANSACT_OUTCOME_COMMITTED -> true;
          case TRANSACT_OUTCOME_INPUT_LOST -> false;
          case TRANSACT_OUTCOME_REFUSED -> throw reason.withDefinite(true);
          default -> throw Failure.UNKNOWN.error("the outcome is unknown", null);
        };
      }
      request.setToken(reply.getToken());
      retry.backOff(reason.withDefinite(true));
    }
  }
}
