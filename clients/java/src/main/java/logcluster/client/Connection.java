package logcluster.client;

import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.Context;
import io.grpc.Grpc;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.MetadataUtils;
import java.util.List;
import java.util.Map;
import java.util.Set;

/** One TCP connection, which is replaced when its broker fails. */
final class Connection {
  private static final Set<String> BROKER_FAULTS =
      Set.of("BrokerNotAvailable", "Disconnected", "NotReady", "ShuttingDown");

  /** Whether a token was accepted once, so that the provider may replace a refused one. */
  volatile boolean renewable;

  private final Client.Options options;
  private ManagedChannel channel;
  private int dialed;

  Connection(Client.Options options) {
    this.options = options;
    dial();
  }

  synchronized ManagedChannel channel() {
    Client.checkState(!channel.isShutdown(), "the client is closed");
    return channel;
  }

  <Q, R> ClientCall<Q, R> newCall(ManagedChannel on, MethodDescriptor<Q, R> rpc, CallOptions how) {
    try {
      var headers = new Metadata();
      if (options.authorization != null) {
        var key = Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);
        headers.put(key, options.authorization.get());
      }
      var interceptor = MetadataUtils.newAttachHeadersInterceptor(headers);
      // In an application's own gRPC handler, the call must not inherit that handler's deadline.
      return Context.ROOT.call(() -> interceptor.interceptCall(rpc, how, on));
    } catch (Exception e) {
      throw Failure.NO_TOKEN.error("the token provider has failed: " + e, e);
    }
  }

  /** Returns the error of a call, and replaces its channel if another broker may do better. */
  synchronized LogClusterException failed(ManagedChannel used, StatusRuntimeException thrown) {
    var error = Failure.translate(used.authority(), thrown);
    if (!used.isShutdown() && (error.getCause() != null || BROKER_FAULTS.contains(error.name()))) {
      used.shutdown();
      dial(); // A new channel has no reconnect backoff.
    }
    boolean stale = renewable && error.name().equals(LogClusterException.AUTHENTICATION_FAILED);
    return stale ? error.retriableAfter(1_000) : error;
  }

  synchronized void close() {
    channel.shutdownNow();
  }

  private void dial() {
    var address = options.addresses.get(dialed++ % options.addresses.size());
    var builder = Grpc.newChannelBuilder(address, options.credentials).userAgent(options.clientId);
    // A host name can stand for several brokers, of which the first may hang.
    var shuffle = Map.of("pick_first", Map.of("shuffleAddressList", true));
    builder.defaultServiceConfig(Map.of("loadBalancingConfig", List.of(shuffle)));
    builder.maxInboundMessageSize(32 << 20).maxInboundMetadataSize(64 << 10);
    channel = builder.disableRetry().proxyDetector(target -> null).build();
  }
}
