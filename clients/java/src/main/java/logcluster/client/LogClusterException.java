package logcluster.client;

import java.util.Map;
import logcluster.v1.ErrorDetail;

/** An error from the cluster or the connection to it. Tell errors apart by {@link #name()}. */
public final class LogClusterException extends RuntimeException {
  public static final String AUTHENTICATION_FAILED = "AuthenticationFailed";
  public static final String LEASE_EXPIRED = "LeaseExpired";
  public static final String MESSAGE_TOO_LARGE = "MessageTooLarge";
  public static final String REQUEST_TIMED_OUT = "RequestTimedOut";
  public static final String TIME_LIMIT_EXCEEDED = "TimeLimitExceeded";
  public static final String UNDECODABLE_RECORD = "UndecodableRecord";
  public static final String UNKNOWN_TOPIC_OR_PARTITION = "UnknownTopicOrPartition";

  private static final long serialVersionUID = 1;

  private final ErrorDetail detail;

  /** The send whose future has this instance, if an acknowledgement depends on it. */
  private transient Sends.Send send;

  LogClusterException(ErrorDetail detail, Throwable cause) {
    super((detail.getName() + ": " + detail.getMessage() + "\n" + detail.getHint()).strip(), cause);
    this.detail = detail;
  }

  /** Returns the stable name of the error, such as {@value #MESSAGE_TOO_LARGE}. */
  public String name() {
    return detail.getName();
  }

  /** Returns the numeric code, which is Kafka's if Kafka has the same error. */
  public int code() {
    return detail.getCode();
  }

  /** Returns advice on what to do next, or an empty string. */
  public String hint() {
    return detail.getHint();
  }

  /** Returns whether the same request may succeed later. The client has already retried. */
  public boolean isRetriable() {
    return detail.getRetriable();
  }

  /** Returns whether the request certainly had no effect. If false, the outcome is unknown. */
  public boolean isDefinite() {
    return detail.getDefinite();
  }

  /** Returns details for programs, such as {@code topic} and {@code partition}. */
  public Map<String, String> facts() {
    return detail.getFactsMap();
  }

  LogClusterException withDefinite(boolean definite) {
    return new LogClusterException(detail.toBuilder().setDefinite(definite).build(), getCause());
  }

  LogClusterException withHint(String hint) {
    return new LogClusterException(detail.toBuilder().setHint(hint).build(), getCause());
  }

  /** Returns an instance that stands for the failure of this one send. */
  LogClusterException of(Sends.Send failed) {
    var own = copy();
    own.send = failed;
    return own;
  }

  /** Notes that the application has seen this failure. */
  void take() {
    if (send != null) {
      send.take();
    }
  }

  LogClusterException retriableAfter(int delayMs) {
    var later = detail.toBuilder().setRetriable(true).putFacts("retry_after_ms", "" + delayMs);
    return new LogClusterException(later.build(), getCause());
  }

  /** Returns the same error with the stack trace of the calling thread. */
  LogClusterException copy() {
    return new LogClusterException(detail, getCause());
  }
}
