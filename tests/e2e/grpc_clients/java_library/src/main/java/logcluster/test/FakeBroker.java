package logcluster.test;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static logcluster.v1.AuthenticationServiceGrpc.getWhoAmIMethod;
import static logcluster.v1.MessagingServiceGrpc.getOpenProducerMethod;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.google.protobuf.Any;
import com.google.protobuf.ByteString;
import com.google.rpc.ErrorInfo;
import io.grpc.Grpc;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.StatusProto;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.Supplier;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
import logcluster.client.Producer;
import logcluster.v1.BatchOutcome;
import logcluster.v1.BatchResult;
import logcluster.v1.MessagingServiceGrpc;
import logcluster.v1.OpenProducerResponse;
import logcluster.v1.SendBatchesResponse;
import logcluster.v1.TopicLayout;
import logcluster.v1.TransactOutcome;
import logcluster.v1.TransactResponse;
import logcluster.v1.WhoAmIResponse;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;

/** The base of tests that play the broker: they take each call of the client, and answer it. */
@Timeout(value = 60, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
abstract class FakeBroker {
  final AtomicInteger tokensIssued = new AtomicInteger();
  Client client;
  String address;

  private final Map<Object, BlockingQueue<Call<?, ?>>> calls = new HashMap<>();
  private Server server;

  static final class Call<Q, R> extends ServerCall.Listener<Q> {
    final ServerCall<Q, R> rpc;
    final String authorization;
    final SocketAddress peer;
    final BlockingQueue<Q> later = new LinkedBlockingQueue<>();
    final CompletableFuture<Void> halfClosed = new CompletableFuture<>();
    final CompletableFuture<Void> cancelled = new CompletableFuture<>();
    Q request;

    Call(ServerCall<Q, R> rpc, Metadata headers) {
      this.rpc = rpc;
      authorization =
          headers.get(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER));
      peer = rpc.getAttributes().get(Grpc.TRANSPORT_ATTR_REMOTE_ADDR);
      rpc.sendHeaders(new Metadata());
      rpc.request(Integer.MAX_VALUE);
    }

    @Override
    public void onMessage(Q message) {
      later.add(message);
    }

    @Override
    public void onHalfClose() {
      halfClosed.complete(null);
    }

    @Override
    public void onCancel() {
      cancelled.complete(null);
    }

    void reply(R response) {
      rpc.sendMessage(response);
      end(Status.OK);
    }

    void end(Status status) {
      rpc.close(status, new Metadata());
    }

    void refuse(String name, boolean retriable) {
      var info = ErrorInfo.newBuilder().setDomain("logcluster").setReason(name);
      info.putMetadata("code", "1");
      info.putMetadata("retriable", String.valueOf(retriable)).putMetadata("definite", "true");
      var status = com.google.rpc.Status.newBuilder().setCode(Status.Code.UNAVAILABLE.value());
      var error = StatusProto.toStatusException(status.addDetails(Any.pack(info.build())).build());
      rpc.close(error.getStatus(), error.getTrailers());
    }
  }

  @BeforeEach
  void start() throws Exception {
    var builder = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0));
    for (var descriptor :
        List.of(
            MessagingServiceGrpc.getServiceDescriptor(),
            logcluster.v1.AuthenticationServiceGrpc.getServiceDescriptor())) {
      var service = ServerServiceDefinition.builder(descriptor);
      descriptor.getMethods().forEach(method -> serve(service, method));
      builder.addService(service.build());
    }
    server = builder.maxInboundMessageSize(17 << 20).build().start();
    address = "127.0.0.1:" + server.getPort();
    client = connect(options -> options.token(() -> "token-" + tokensIssued.incrementAndGet()));
  }

  @AfterEach
  void stop() {
    server.shutdownNow();
    background(() -> client.close(Duration.ZERO));
  }

  private <Q, R> void serve(
      ServerServiceDefinition.Builder service, MethodDescriptor<Q, R> method) {
    calls.put(method, new LinkedBlockingQueue<>());
    service.addMethod(
        method,
        (rpc, headers) -> {
          var call = new Call<>(rpc, headers);
          calls.get(method).add(call);
          return call;
        });
  }

  Client connect(Consumer<Client.Options> options) throws Exception {
    var connecting = async(() -> Client.connect(address, options));
    authenticateUntil(connecting::isDone);
    return connecting.get();
  }

  void authenticateUntil(Supplier<Boolean> done) throws InterruptedException {
    // The first attempt can time out while the JVM loads classes.
    answerUntil(done, getWhoAmIMethod(), WhoAmIResponse.getDefaultInstance());
  }

  <R> void answerUntil(Supplier<Boolean> done, MethodDescriptor<?, R> method, R response)
      throws InterruptedException {
    while (!done.get()) {
      @SuppressWarnings("unchecked")
      var call = (Call<?, R>) calls.get(method).poll(5, MILLISECONDS);
      if (call != null) {
        call.reply(response);
      }
    }
  }

  <T> Producer<T> producer(Codec<T> codec, TopicLayout.Builder layout) throws Exception {
    var opening = async(() -> client.producer("t", codec));
    answerUntil(opening::isDone, getOpenProducerMethod(), opened(layout));
    return opening.get();
  }

  /** The value "?" fails without a request. */
  Producer<String> failingProducer() throws Exception {
    return producer(new Codec<>(Base64.getDecoder()::decode, String::new), layout(1));
  }

  @SuppressWarnings("unchecked")
  <Q, R> Call<Q, R> take(MethodDescriptor<Q, R> method) throws InterruptedException {
    var call = (Call<Q, R>) calls.get(method).take();
    while ((call.request = call.later.poll(10, TimeUnit.MILLISECONDS)) == null) {
      if (call.cancelled.isDone() && call.later.isEmpty()) {
        return take(method); // it has ended before its first message
      }
    }
    return call;
  }

  boolean wasCalled(MethodDescriptor<?, ?> method) {
    return !calls.get(method).isEmpty();
  }

  static <T> CompletableFuture<T> async(Supplier<T> task) {
    return CompletableFuture.supplyAsync(task, runnable -> new Thread(runnable).start());
  }

  static CompletableFuture<Void> background(Runnable task) {
    return CompletableFuture.runAsync(task, runnable -> new Thread(runnable).start());
  }

  static LogClusterException errorOf(Future<?> future) {
    return assertInstanceOf(
        LogClusterException.class, assertThrows(ExecutionException.class, future::get).getCause());
  }

  static void assertWaiting(Future<?> future) {
    assertThrows(TimeoutException.class, () -> future.get(150, MILLISECONDS));
  }

  static ByteString bytes(String text) {
    return ByteString.copyFromUtf8(text);
  }

  static logcluster.v1.Record record(long offset) {
    return logcluster.v1.Record.newBuilder().setOffset(offset).setValue(bytes("value")).build();
  }

  static TransactResponse outcome(String name) {
    return TransactResponse.newBuilder()
        .setToken(bytes(name))
        .setOutcome(TransactOutcome.valueOf("TRANSACT_OUTCOME_" + name))
        .build();
  }

  static TopicLayout.Builder layout(int partitions) {
    var layout = TopicLayout.newBuilder().setPartitionCount(partitions).setPartitioner("murmur2");
    return layout.setMaxBatchBytes(3 << 20).setMaxRequestBytes(3 << 20);
  }

  static OpenProducerResponse opened(TopicLayout.Builder layout) {
    return OpenProducerResponse.newBuilder().setLayout(layout).build();
  }

  static BatchResult.Builder result(String name) {
    var outcome = BatchOutcome.valueOf("BATCH_OUTCOME_" + name);
    return BatchResult.newBuilder().setOutcome(outcome).setLaneToken(bytes(name));
  }

  static SendBatchesResponse results(BatchResult.Builder result) {
    return SendBatchesResponse.newBuilder().addResults(result).build();
  }

  static SendBatchesResponse stored(long... baseOffsets) {
    var response = SendBatchesResponse.newBuilder();
    for (long offset : baseOffsets) {
      response.addResults(result("STORED").setBaseOffset(offset));
    }
    return response.build();
  }

  static Process java(String... arguments) throws IOException {
    String path = System.getProperty("java.class.path");
    var command = new ArrayList<>(List.of("java", "-XX:TieredStopAtLevel=1", "-cp", path));
    command.addAll(List.of(arguments));
    return new ProcessBuilder(command).start();
  }
}
