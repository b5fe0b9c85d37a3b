package logcluster.client;

import static java.util.Objects.requireNonNullElse;

import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.ErrorInfo;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.protobuf.StatusProto;
import java.net.ConnectException;
import java.net.UnknownHostException;
import java.util.HashMap;
import java.util.Map;
import javax.net.ssl.SSLHandshakeException;
import logcluster.v1.ErrorDetail;

/** The errors that the client raises itself, and the translation of gRPC statuses. */
enum Failure {
  NO_TOKEN(LogClusterException.AUTHENTICATION_FAILED, 58, true, true),
  UNAUTHENTICATED(LogClusterException.AUTHENTICATION_FAILED, 58, false, true),
  UNREACHABLE(LogClusterException.BROKER_NOT_AVAILABLE, 8, true, true),
  DISCONNECTED(LogClusterException.DISCONNECTED, 13, true, false),
  INVALID_RECORD(LogClusterException.INVALID_RECORD, 87, false, true),
  INVALID_REQUEST(LogClusterException.INVALID_REQUEST, 42, false, true),
  LEASE_EXPIRED(LogClusterException.LEASE_EXPIRED, 1131, false, true),
  TOO_LARGE(LogClusterException.MESSAGE_TOO_LARGE, 10, false, true),
  TIMED_OUT(LogClusterException.REQUEST_TIMED_OUT, 7, true, false),
  TLS(LogClusterException.TLS_HANDSHAKE_FAILED, 1008, true, true),
  UNDECODABLE(LogClusterException.UNDECODABLE_RECORD, 1070, false, true),
  UNKNOWN(LogClusterException.UNKNOWN_SERVER_ERROR, -1, false, false),
  UNSUPPORTED(LogClusterException.UNSUPPORTED_VERSION, 35, false, true);

  private final ErrorDetail template;

  Failure(String name, int code, boolean retriable, boolean definite) {
    template =
        ErrorDetail.newBuilder()
            .setName(name)
            .setCode(code)
            .setRetriable(retriable)
            .setDefinite(definite)
            .build();
  }

  LogClusterException error(String message) {
    return error(message, null);
  }

  LogClusterException error(String message, Throwable cause) {
    return error(message, "", Map.of(), cause);
  }

  LogClusterException error(
      String message, String hint, Map<String, String> facts, Throwable cause) {
    var detail = template.toBuilder().setMessage(message).setHint(hint).putAllFacts(facts);
    return new LogClusterException(detail.build(), cause);
  }

  /** Returns whether the error is a gRPC status without details from a broker. */
  static boolean isTransport(LogClusterException error) {
    return error.getCause() != null && error.facts().containsKey("status");
  }

  static LogClusterException translate(String address, Status status, Metadata trailers) {
    try {
      var details = StatusProto.fromStatusAndTrailers(status, trailers);
      for (var packed : details.getDetailsList()) {
        var info = packed.is(ErrorInfo.class) ? packed.unpack(ErrorInfo.class) : null;
        if (info != null && info.getDomain().equals("logcluster")) {
          return fromBroker(info, details.getMessage());
        }
      }
    } catch (InvalidProtocolBufferException | IllegalArgumentException malformed) {
      // The bare status still says what to do.
    }
    return fromTransport(address, status);
  }

  private static LogClusterException fromBroker(ErrorInfo info, String message) {
    var facts = new HashMap<>(info.getMetadataMap());
    var detail =
        ErrorDetail.newBuilder()
            .setName(info.getReason())
            .setMessage(message)
            .setCode(Integer.parseInt(requireNonNullElse(facts.remove("code"), "-1")))
            .setRetriable(Boolean.parseBoolean(facts.remove("retriable")))
            .setDefinite(Boolean.parseBoolean(facts.remove("definite")))
            .setRefreshMetadata(Boolean.parseBoolean(facts.remove("refresh_metadata")))
            .setHint(requireNonNullElse(facts.remove("hint"), ""));
    return new LogClusterException(detail.putAllFacts(facts).build(), null);
  }

  private static LogClusterException fromTransport(String address, Status status) {
    String text = requireNonNullElse(status.getDescription(), status.getCode().name());
    Failure failure =
        switch (status.getCode()) {
          case UNAVAILABLE, CANCELLED, INTERNAL, UNKNOWN -> DISCONNECTED;
          case RESOURCE_EXHAUSTED ->
              text.contains("larger than max") || text.contains("exceeds max")
                  ? UNKNOWN
                  : DISCONNECTED;
          case DEADLINE_EXCEEDED -> TIMED_OUT;
          case UNAUTHENTICATED -> UNAUTHENTICATED;
          case UNIMPLEMENTED -> UNSUPPORTED;
          default -> UNKNOWN;
        };
    for (var cause = status.getCause(); cause != null; cause = cause.getCause()) {
      text = requireNonNullElse(cause.getMessage(), text);
      if (cause instanceof ConnectException || cause instanceof UnknownHostException) {
        failure = UNREACHABLE;
      } else if (cause instanceof SSLHandshakeException
          || text.startsWith("not an SSL/TLS record")) {
        failure = TLS;
      }
    }
    String hint =
        switch (failure) {
          case UNSUPPORTED -> "This client needs brokers of version 0.14 or later.";
          case TLS ->
              "Check that the cluster uses TLS, and check the certificates and the host name.";
          case UNREACHABLE, DISCONNECTED, TIMED_OUT ->
              "Check that this is the gRPC port of a running broker, and whether it requires TLS or"
                  + " a client certificate.";
          default -> "";
        };
    var facts = Map.of("status", status.getCode().name(), "address", address);
    return failure.error(address + ": " + text, hint, facts, status.asException());
  }
}
