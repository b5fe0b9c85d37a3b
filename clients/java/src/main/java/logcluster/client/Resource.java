package logcluster.client;

/** A producer, subscription or worker, which its client closes. */
abstract class Resource implements AutoCloseable {
  /** Takes on no further work. Does not wait. */
  abstract void stop();

  /** Cancels the work that a running {@code close} waits for, and describes what is unconfirmed. */
  abstract String abort();

  @Override
  public abstract void close();
}
