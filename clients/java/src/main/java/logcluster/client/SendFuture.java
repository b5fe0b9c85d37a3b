package logcluster.client;

import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Notices when the application reads the result of a send, or of a stage that depends on it. */
final class SendFuture<V> extends CompletableFuture<V> {
  private final Sends.Send send;
  private final SendFuture<?> source;

  SendFuture(Sends.Send send) {
    this(send, null);
  }

  private SendFuture(Sends.Send send, SendFuture<?> source) {
    this.send = send;
    this.source = source;
  }

  @Override
  public <U> CompletableFuture<U> newIncompleteFuture() {
    return new SendFuture<>(send, this);
  }

  @Override
  public V join() {
    send.addWaiters(1);
    try {
      return super.join();
    } finally {
      endWait(true);
    }
  }

  @Override
  public V get() throws InterruptedException, ExecutionException {
    boolean hasResult = true;
    send.addWaiters(1);
    try {
      return super.get();
    } catch (InterruptedException e) {
      hasResult = false;
      throw e;
    } finally {
      endWait(hasResult);
    }
  }

  @Override
  public V get(long timeout, TimeUnit unit)
      throws InterruptedException, ExecutionException, TimeoutException {
    boolean hasResult = true;
    send.addWaiters(1);
    try {
      return super.get(timeout, unit);
    } catch (InterruptedException | TimeoutException e) {
      hasResult = false;
      throw e;
    } finally {
      endWait(hasResult);
    }
  }

  @Override
  public V getNow(V valueIfAbsent) {
    return isDone() ? join() : valueIfAbsent;
  }

  private void endWait(boolean hasResult) {
    // A callback's exception goes to a future that may have no reader.
    if (hasResult && !Producer.isCallback() && !isGivenUp()) {
      for (SendFuture<?> stage = this; stage != null; stage = stage.source) {
        if (stage.failure() instanceof LogClusterException error) {
          error.take();
        }
      }
    }
    send.addWaiters(-1);
  }

  private boolean isGivenUp() {
    var failure = failure();
    return failure instanceof CancellationException || failure instanceof TimeoutException;
  }

  private Throwable failure() {
    try {
      super.getNow(null);
      return null;
    } catch (CompletionException e) {
      return e.getCause();
    } catch (CancellationException e) {
      return e;
    }
  }
}
