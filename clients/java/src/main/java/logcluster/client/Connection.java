package logcluster.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.grpc.CallOptions;
import io.grpc.ChannelCredentials;
import io.grpc.ClientCall;
import io.grpc.Grpc;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;

/** Makes calls on one TCP connection, and replaces it when its broker fails. */
final class Connection {
  static final int MAX_MESSAGE_BYTES = 16 << 20;

  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);
  private static final Set<String> BROKER_FAULTS =
      Set.of(
          LogClusterException.BROKER_NOT_AVAILABLE,
          LogClusterException.DISCONNECTED,
          "NotReady",
          "ShuttingDown");
  private static final Map<String, ?> SHUFFLE_ADDRESSES =
      Map.of(
          "loadBalancingConfig", List.of(Map.of("pick_first", Map.of("shuffleAddressList", true))));

  final Duration timeout;

  private final Deque<String> addresses;
  private final ChannelCredentials credentials;
  private final Callable<String> authorization;
  private final String clientId;

  /** The last one takes new calls, while the others finish theirs. Empty after close. */
  private final Deque<ManagedChannel> channels = new ArrayDeque<>();

  Connection(
      List<String> addresses,
      ChannelCredentials credentials,
      Callable<String> authorization,
      String clientId,
      Duration timeout) {
    this.addresses = new ArrayDeque<>(addresses);
    this.credentials = credentials;
    this.authorization = authorization;
    this.clientId = clientId;
    this.timeout = timeout;
    dial();
  }

  Retry retry() {
    return new Retry(timeout);
  }

  /** Repeats a unary call until it succeeds, or {@code retry} gives up. */
  <Q, R> R call(MethodDescriptor<Q, R> method, Retry retry, Supplier<Q> request) {
    while (true) {
      try {
        return attempt(method, request.get(), retry.begin());
      } catch (LogClusterException e) {
        Threads.sleep(retry.failed(e));
      }
    }
  }

  <Q, R> R attempt(MethodDescriptor<Q, R> method, Q request, long timeoutMs) {
    Threads.checkInterrupt();
    var response = new CompletableFuture<R>();
    var call =
        new Call<Q, R>() {
          private R message;

          @Override
          public void onMessage(R message) {
            this.message = message;
          }

          @Override
          void onEnd(LogClusterException error) {
            if (error == null) {
              response.complete(message);
            } else {
              response.completeExceptionally(error);
            }
          }
        };
    call.start(method, CallOptions.DEFAULT.withDeadlineAfter(timeoutMs, MILLISECONDS));
    call.rpc.sendMessage(request);
    call.rpc.halfClose();
    try {
      return Threads.get(response);
    } catch (CancellationException e) {
      call.cancel();
      throw e;
    }
  }

  synchronized void close() {
    channels.forEach(ManagedChannel::shutdownNow);
    channels.clear();
  }

  /** A new channel has no reconnect backoff, and a load balancer can give it another broker. */
  private synchronized void replace(ManagedChannel failed) {
    if (failed == channels.peekLast()) {
      failed.shutdown();
      channels.removeIf(ManagedChannel::isTerminated);
      addresses.add(addresses.remove());
      dial();
    }
  }

  private void dial() {
    channels.add(
        Grpc.newChannelBuilder(addresses.element(), credentials)
            .userAgent(clientId)
            .maxInboundMessageSize(2 * MAX_MESSAGE_BYTES)
            .maxInboundMetadataSize(64 << 10)
            .defaultServiceConfig(SHUFFLE_ADDRESSES)
            .disableServiceConfigLookUp()
            .disableRetry()
            .proxyDetector(target -> null)
            .build());
  }

  private Metadata headers() {
    var headers = new Metadata();
    try {
      if (authorization != null) {
        headers.put(AUTHORIZATION, authorization.call());
      }
      return headers;
    } catch (Exception e) {
      if (e instanceof InterruptedException) {
        Thread.currentThread().interrupt();
      }
      throw Failure.NO_TOKEN.error("the token provider has failed: " + e, e);
    }
  }

  /** One unary or streaming call. */
  abstract class Call<Q, R> extends ClientCall.Listener<R> {
    ClientCall<Q, R> rpc;
    private ManagedChannel channel;
    private volatile boolean cancelled;

    /** Receives the outcome, which is null for success. Not called after {@link #cancel}. */
    abstract void onEnd(LogClusterException error);

    final void start(MethodDescriptor<Q, R> method, CallOptions options) {
      var headers = headers();
      synchronized (Connection.this) {
        channel = channels.peekLast();
        if (channel == null) {
          throw new IllegalStateException("the client is closed");
        }
        rpc = channel.newCall(method, options);
        rpc.start(this, headers);
      }
      rpc.request(1);
    }

    final void cancel() {
      cancelled = true;
      rpc.cancel("cancelled by the client", null);
    }

    @Override
    public final void onClose(Status status, Metadata trailers) {
      if (cancelled) {
        return;
      }
      var error = status.isOk() ? null : Failure.translate(channel.authority(), status, trailers);
      if (error != null && (Failure.isTransport(error) || BROKER_FAULTS.contains(error.name()))) {
        replace(channel);
      }
      onEnd(error);
    }
  }
}
