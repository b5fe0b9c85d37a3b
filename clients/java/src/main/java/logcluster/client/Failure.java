package logcluster.client;

import static java.util.Objects.requireNonNullElse;

import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.ErrorInfo;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.StatusProto;
import java.net.ConnectException;
import java.util.HashMap;
import logcluster.v1.ErrorDetail;

/** The errors that the client raises itself, and the translation of gRPC statuses. */
enum Failure {
  NO_CREDENTIALS(LogClusterException.AUTHENTICATION_FAILED, 58, true, true),
  UNREACHABLE("BrokerNotAvailable", 8, true, true),
  DISCONNECTED("Disconnected", 13, true, false),
  INVALID_RECORD("InvalidRecord", 87, false, true),
  INVALID_REQUEST("InvalidRequest", 42, false, true),
  INVALID_TIMESTAMP("InvalidTimestamp", 32, false, true),
  NO_PARTITION(LogClusterException.UNKNOWN_TOPIC_OR_PARTITION, 3, true, true),
  OVERLOADED("Overloaded", 89, true, false),
  TIME_LIMIT(LogClusterException.TIME_LIMIT_EXCEEDED, -1, true, false),
  LEASE_EXPIRED(LogClusterException.LEASE_EXPIRED, 1131, false, true),
  TOO_LARGE(LogClusterException.MESSAGE_TOO_LARGE, 10, false, true),
  TIMED_OUT(LogClusterException.REQUEST_TIMED_OUT, 7, true, false),
  UNDECODABLE(LogClusterException.UNDECODABLE_RECORD, 1070, false, true),
  UNKNOWN("UnknownServerError", -1, false, false),
  UNSUPPORTED("UnsupportedVersion", 35, false, true);

  private final ErrorDetail template;

  Failure(String name, int code, boolean retriable, boolean definite) {
    var detail = ErrorDetail.newBuilder().setName(name).setCode(code);
    template = detail.setRetriable(retriable).setDefinite(definite).build();
  }

  LogClusterException error(String message, Throwable cause) {
    return new LogClusterException(template.toBuilder().setMessage(message).build(), cause);
  }

  boolean is(LogClusterException error) {
    return error.name().equals(template.getName());
  }

  static LogClusterException oldBroker() {
    return UNSUPPORTED
        .error("the broker is too old for this library", null)
        .withHint("Upgrade the brokers to 0.15 or later.");
  }

  /** The result has a cause unless it comes from a broker. */
  static LogClusterException translate(String address, StatusRuntimeException thrown) {
    try {
      var status = StatusProto.fromThrowable(thrown);
      for (var packed : status.getDetailsList()) {
        var info = packed.unpack(ErrorInfo.class);
        var facts = new HashMap<>(info.getMetadataMap());
        var detail = ErrorDetail.newBuilder().setName(info.getReason());
        detail.setMessage(status.getMessage()).setCode(Integer.parseInt(facts.remove("code")));
        detail.setRetriable(Boolean.parseBoolean(facts.remove("retriable")));
        detail.setDefinite(Boolean.parseBoolean(facts.remove("definite")));
        detail.setHint(requireNonNullElse(facts.remove("hint"), ""));
        return new LogClusterException(detail.putAllFacts(facts).build(), null);
      }
    } catch (InvalidProtocolBufferException | IllegalArgumentException foreign) {
      // These details are not a broker's. The bare status still says what to do.
    }
    var cause = requireNonNullElse(thrown.getCause(), thrown);
    Failure failure =
        switch (thrown.getStatus().getCode()) {
          case UNAVAILABLE -> cause instanceof ConnectException ? UNREACHABLE : DISCONNECTED;
          case INTERNAL, UNKNOWN -> DISCONNECTED;
          // This is how gRPC's server turns calls away when too many are waiting.
          case CANCELLED, RESOURCE_EXHAUSTED -> OVERLOADED;
          case DEADLINE_EXCEEDED -> TIMED_OUT;
          case UNIMPLEMENTED -> UNSUPPORTED;
          default -> UNKNOWN;
        };
    var detail = failure.template.toBuilder().setMessage(address + ": " + cause.getMessage());
    detail.setHint(
        failure == OVERLOADED
            ? "Reduce the request rate."
            : "Check the address, the TLS settings, and that the brokers run 0.15 or later.");
    return new LogClusterException(detail.build(), thrown);
  }
}
