package logcluster.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.MessagingServiceGrpc.getSubscribeMethod;

import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ClientStreamTracer;
import io.grpc.ClientStreamTracer.StreamInfo;
import io.grpc.Deadline;
import io.grpc.Metadata;
import io.grpc.Status;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import logcluster.client.Deliveries.Delivery;
import logcluster.client.Deliveries.State;
import logcluster.v1.SubscribeOptions;
import logcluster.v1.SubscribeRequest;
import logcluster.v1.SubscribeResponse;

/**
 * Keeps a subscription's stream open on a background thread, and sends its acknowledgements. This
 * monitor guards the whole subscription, and callers hold it unless a method is synchronized.
 */
final class Feed<T> {
  static final long MAX_GAP_FILLING_MS = 5_000;

  private static final int TICK_MS = 100;
  private static final int RECALL_TICK_MS = 10;
  private static final int KEEPALIVE_MS = 2_000;

  /** A quarter of the broker's window, so that it is refilled long before it is empty. */
  private static final int REPORT_BYTES = 4 << 20;

  final Deliveries<T> deliveries = new Deliveries<>();

  private final Client client;
  private final SubscribeOptions options;
  private final Codec<T> codec;
  private final Signal signal = new Signal();
  private final HeldBack<Delivery<T>> heldBack = new HeldBack<>(signal, this::onOutputs);
  private final Slowest slowest = new Slowest();
  private final Set<Delivery<T>> open = new HashSet<>();
  private final long reportRecords;
  private Call stream;

  /** Whether a read or a free slot is waiting for records. */
  private boolean isHungry;

  /** Why an acknowledgement has failed. The next read reports it. */
  private LogClusterException failedOutput;

  /** What has ended the stream for good. The next read reports it, and the one after reconnects. */
  private LogClusterException refusal;

  private LogClusterException lastError = Failure.TIMED_OUT.error("no broker has answered", null);
  private boolean isHalted;
  private boolean wasAccepted;
  private boolean hasAcknowledged;
  private boolean isStopping;
  private boolean isLeaving;
  private boolean isCommitted;
  private boolean isEnded;

  Feed(Client client, SubscribeOptions options, Codec<T> codec) {
    this.client = client;
    this.options = options;
    this.codec = codec;
    int window = options.getMaxUnacknowledged();
    reportRecords = window > 0 ? (window + 3) / 4 : Long.MAX_VALUE;
  }

  /** Returns when the broker has accepted the subscription. */
  synchronized void start() {
    var thread = new Thread(this::run, "logcluster-subscription");
    thread.setDaemon(true);
    thread.start();
    try {
      Threads.await(this, Threads.after(client.timeout), () -> wasAccepted || isHalted);
    } finally {
      if (!wasAccepted) {
        end();
      }
    }
    if (!wasAccepted) {
      throw lastError.copy();
    }
  }

  void setHungry(boolean hungry) {
    isHungry = hungry;
    if (hungry && isHalted && refusal == null) {
      isHalted = false;
      notifyAll();
    }
    if (hungry && stream != null && stream.isBusy) {
      signal.raise();
    }
  }

  boolean hasFailure() {
    return failedOutput != null || refusal != null;
  }

  /** Throws a failure that has not been reported yet. */
  void throwFailure() {
    throwFailedOutput();
    var error = refusal;
    refusal = null;
    if (error != null) {
      throw error.copy();
    }
  }

  void throwFailedOutput() {
    var error = failedOutput;
    failedOutput = null;
    if (error != null) {
      throw error.copy();
    }
  }

  boolean isRecalled() {
    return stream != null && stream.gapsEnd != null;
  }

  int openCount() {
    return open.size();
  }

  int heldBackCount() {
    return heldBack.size();
  }

  void handOut(Delivery<T> delivery) {
    delivery.state = State.OPEN;
    delivery.window = client.sends.open();
    delivery.openedAt = System.nanoTime();
    open.add(delivery);
  }

  /** Acknowledges a record as soon as its sends are stored. */
  synchronized void finish(Delivery<T> delivery) {
    var window = delivery.window;
    if (window == null) {
      return;
    }
    measure(delivery);
    takeBack(delivery);
    if (delivery.state == State.OPEN) {
      delivery.state = State.FINISHED;
      heldBack.add(delivery, window);
    } else {
      window.release();
    }
  }

  /** Acknowledges a record whose transaction has committed. */
  void finishCommitted(Delivery<T> delivery) {
    if (withdraw(delivery)) {
      complete(delivery);
    }
  }

  /** Takes a record back from the application. Returns false if it is finished or void. */
  boolean withdraw(Delivery<T> delivery) {
    if (delivery.window == null) {
      return false;
    }
    delivery.window.release();
    takeBack(delivery);
    return delivery.state == State.OPEN;
  }

  /** Has these records delivered again, with all that follow them in their partitions. */
  void redeliver(List<Delivery<T>> unfinished) {
    boolean isNeeded = false;
    for (var delivery : unfinished) {
      if (withdraw(delivery)) {
        deliveries.rewind(delivery);
        isNeeded = true;
      }
    }
    if (isNeeded) {
      reopen();
    }
  }

  /** Replaces the stream, so that the broker delivers all unacknowledged records again. */
  void reopen() {
    if (stream != null) {
      stream.end(null);
    }
  }

  void measure(Delivery<T> delivery) {
    slowest.add(delivery.openedAt, System.nanoTime());
  }

  /** Waits until the sends of all finished records have ended. */
  void awaitOutputs() {
    heldBack.pollAll();
    while (heldBack.size() > 0) {
      Threads.await(this, Deadline.after(TICK_MS, MILLISECONDS), () -> heldBack.size() == 0);
      heldBack.pollAll();
    }
  }

  /** Leaves the records unacknowledged whose sends have not ended. */
  void giveUpOutputs(LogClusterException reason) {
    heldBack.clear(reason);
    notifyAll();
  }

  /** Wakes the waiting threads, and again when the application has no record left. */
  void stop() {
    isStopping = true;
    notifyAll();
  }

  /** Commits what is acknowledged, and leaves the group. */
  void leave() {
    if (options.getGroup().isEmpty()) {
      return;
    }
    isLeaving = true;
    isHalted = false;
    signal.raise();
    notifyAll();
    // With nothing to commit, leaving only saves the group a session timeout.
    var timeout = hasAcknowledged ? client.timeout : Duration.ofSeconds(2);
    Threads.await(this, Threads.after(timeout), () -> isCommitted || isHalted);
    if (hasAcknowledged && !isCommitted) {
      throw lastError.withDefinite(false);
    }
  }

  void end() {
    isEnded = true;
    List.copyOf(open).forEach(this::withdraw);
    reopen();
    notifyAll();
  }

  private void takeBack(Delivery<T> delivery) {
    delivery.window = null;
    open.remove(delivery);
    if (isStopping && open.isEmpty()) {
      notifyAll();
    }
  }

  private void onOutputs(Delivery<T> delivery, Sends.Fault fault) {
    if (delivery.state != State.FINISHED) {
      return;
    }
    if (fault == null) {
      complete(delivery);
      return;
    }
    if (fault.isForeign() && delivery.repeat != null) {
      delivery.repeat.run();
    } else {
      failedOutput = failedOutput == null ? fault.error() : failedOutput;
      deliveries.rewind(delivery);
      reopen();
    }
    notifyAll();
  }

  private void complete(Delivery<T> delivery) {
    hasAcknowledged = true;
    deliveries.complete(delivery);
    if (isReportDue()) {
      signal.raise();
    }
  }

  private boolean isReportDue() {
    return deliveries.unreportedBytes >= REPORT_BYTES
        || deliveries.unreportedRecords >= reportRecords;
  }

  private void run() {
    var retry = new Retry(client.connection, Threads.FOREVER);
    while (awaitDemand()) {
      LogClusterException error;
      try {
        var call = serve(client.connection.attempt(), retry);
        error = call.error;
        retry = call.responses > 1 ? new Retry(client.connection, Threads.FOREVER) : retry;
      } catch (LogClusterException e) {
        error = e;
      } catch (RuntimeException | Error e) {
        error = Failure.UNKNOWN.error("cannot subscribe: " + e, e);
      }
      if (error != null && onError(error)) {
        Threads.sleep(retry.nextPauseMs(error));
      }
    }
  }

  private synchronized boolean awaitDemand() {
    Threads.await(this, () -> isEnded || !(isHalted || isCommitted));
    return !isEnded;
  }

  /** Returns whether to reconnect. */
  private synchronized boolean onError(LogClusterException error) {
    reopen();
    heldBack.pollAll();
    lastError = error;
    isHalted = !Retry.isWorthwhile(error);
    refusal = isHalted ? error : refusal;
    notifyAll();
    return !isHalted;
  }

  /** Runs one stream to its end. */
  private Call serve(Connection.Attempt attempt, Retry retry) {
    var call = new Call(attempt, retry);
    synchronized (this) {
      if (isEnded) {
        return call;
      }
      stream = call;
      call.start();
    }
    for (int pauseMs = TICK_MS; ; ) {
      signal.await(pauseMs);
      synchronized (this) {
        if (stream == call) {
          call.step();
        }
        if (stream != call) {
          return call;
        }
        pauseMs = isRecalled() ? RECALL_TICK_MS : TICK_MS;
      }
    }
  }

  /** One Subscribe call. The broker's window bounds what it delivers. */
  private final class Call extends ClientCall.Listener<SubscribeResponse> {
    private final Connection.Attempt attempt;
    private final Retry retry;
    private final AtomicBoolean hasTraffic = new AtomicBoolean();
    private ClientCall<SubscribeRequest, SubscribeResponse> rpc;
    private Deadline nextTick = Deadline.after(TICK_MS, MILLISECONDS);
    private Deadline nextKeepalive;
    private long startedAt;
    private long patienceMs;
    private long responses;
    private boolean isBusy;
    private boolean isHalfClosed;

    /** During a recall: until when records in gaps may still be started. */
    private Deadline gapsEnd;

    /** Null if the subscription itself has ended the stream. */
    private LogClusterException error;

    Call(Connection.Attempt attempt, Retry retry) {
      this.attempt = attempt;
      this.retry = retry;
      patienceMs = retry.attemptMs;
    }

    void start() {
      var traced = CallOptions.DEFAULT.withStreamTracerFactory(new Traffic());
      rpc = attempt.newCall(getSubscribeMethod(), traced);
      rpc.start(this, new Metadata());
      rpc.request(1);
      startedAt = System.nanoTime();
      isBusy = isOccupied();
      var first = SubscribeRequest.newBuilder().setOptions(options);
      send(first.addAllAcknowledgements(deliveries.takeLatest()));
    }

    @Override
    public void onMessage(SubscribeResponse response) {
      synchronized (Feed.this) {
        if (stream != this) {
          return;
        }
        try {
          receive(response);
          rpc.request(1);
        } catch (LogClusterException e) {
          end(e);
        }
        Feed.this.notifyAll();
      }
    }

    private void receive(SubscribeResponse response) {
      response.getPositionsList().forEach(deliveries::start);
      for (var from : response.getPartitionsList()) {
        if (from.getRecordsCount() > 0) {
          throw Failure.oldBroker();
        }
        var origin =
            new Message.Origin<>(from.getTopic(), from.getPartition(), codec, client.propagator);
        deliveries.add(
            from, (delivery, slice) -> new Message<>(origin, slice, () -> finish(delivery)));
      }
      if (responses++ == 0) {
        attempt.succeeded();
      }
      wasAccepted = true;
      if (response.getRecall() && gapsEnd == null) {
        long allowedMs = Math.min(response.getRecallMs() / 4, MAX_GAP_FILLING_MS);
        gapsEnd = Deadline.after(allowedMs, MILLISECONDS);
        deliveries.dropUntouched();
      }
      if (gapsEnd != null || isLeaving || isReportDue()) {
        signal.raise();
      }
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      synchronized (Feed.this) {
        if (stream != this) {
          return;
        }
        if (status.isOk()) {
          isCommitted = isHalfClosed;
          end(isCommitted ? null : Failure.DISCONNECTED.error("the stream has ended", null));
          return;
        }
        var reason = attempt.failed(status.asRuntimeException(trailers));
        // Credentials that have worked for this stream deserve another try.
        boolean hasExpired = responses > 0 && Failure.NO_CREDENTIALS.is(reason);
        end(hasExpired ? reason.retriableAfter(0) : reason);
      }
    }

    void end(LogClusterException reason) {
      error = reason;
      stream = null;
      if (rpc != null) {
        rpc.cancel("the stream is no longer used", null);
      }
      deliveries.restart();
      signal.raise();
      Feed.this.notifyAll();
    }

    void step() {
      boolean isTick = nextTick.isExpired();
      if (isTick) {
        nextTick = Deadline.after(TICK_MS - 5, MILLISECONDS);
        heldBack.pollAll();
      } else {
        heldBack.pollOldest();
      }
      if (heldBack.size() == 0) {
        Feed.this.notifyAll();
      }
      if (stream == this && isTick) {
        checkSilence();
      }
      if (stream != this || isHalfClosed) {
        return;
      }
      if (isLeaving && responses > 0) {
        commit();
      } else if (gapsEnd != null && isRecallDone()) {
        gapsEnd = null;
        report(true);
        deliveries.restart();
      } else if (isReportDue()
          || (isTick && deliveries.unreportedRecords > 0)
          || (isBusy && !isLeaving && !isOccupied())
          || nextKeepalive.isExpired()) {
        report(false);
      }
    }

    /** Counts time in ticks, so that a pause of this process is not taken for a silent broker. */
    private void checkSilence() {
      boolean isAlive = hasTraffic.getAndSet(false) && !isHalfClosed;
      patienceMs = isAlive ? Retry.ATTEMPT_MS : patienceMs - TICK_MS;
      if (patienceMs <= 0) {
        retry.bePatient();
        onClose(Status.DEADLINE_EXCEEDED.withDescription("no response"), new Metadata());
      }
    }

    private boolean isRecallDone() {
      if (gapsEnd.isExpired() && deliveries.hasWaiting()) {
        deliveries.dropWaiting();
      }
      return !deliveries.hasUndecided();
    }

    private void commit() {
      // A busy stream may not be a member, and then commits nothing.
      if (deliveries.hasStranded() || (isBusy && hasAcknowledged)) {
        end(null);
        return;
      }
      report(false);
      isHalfClosed = true;
      patienceMs = retry.attemptMs;
      rpc.halfClose();
    }

    private boolean isOccupied() {
      return !isHungry
          && !isLeaving
          && open.stream().anyMatch(each -> each.openedAt - startedAt <= 0);
    }

    private void report(boolean recalled) {
      isBusy = isBusy && (isLeaving || isOccupied());
      var request = SubscribeRequest.newBuilder().setRecalled(recalled);
      send(request.addAllAcknowledgements(deliveries.takeUnreported()));
    }

    private void send(SubscribeRequest.Builder request) {
      nextKeepalive = Deadline.after(KEEPALIVE_MS, MILLISECONDS);
      rpc.sendMessage(request.setIsBusy(isBusy).setSlowestMs(slowest.millis()).build());
    }

    /** Notices parts of a response, because a whole one can take long on a slow link. */
    private final class Traffic extends ClientStreamTracer.Factory {
      @Override
      public ClientStreamTracer newClientStreamTracer(StreamInfo info, Metadata headers) {
        return new ClientStreamTracer() {
          @Override
          public void inboundWireSize(long bytes) {
            hasTraffic.set(true);
            attempt.heard();
          }
        };
      }
    }
  }
}
