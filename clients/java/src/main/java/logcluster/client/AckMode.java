package logcluster.client;

/** What acknowledges the records of a subscription's loop. */
public enum AckMode {
  /** Asking for the next record or batch acknowledges the previous one. */
  AUTOMATIC,
  /** Reading acknowledges nothing. Call {@link Message#ack} for each record. */
  MANUAL
}
