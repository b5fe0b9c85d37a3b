import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.google.protobuf.ByteString;
import io.grpc.TlsChannelCredentials;
import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Function;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.client.Job;
import logcluster.client.LogClusterException;
import logcluster.client.Message;
import logcluster.client.Outgoing;
import logcluster.client.Output;
import logcluster.client.Position;
import logcluster.client.Producer;
import logcluster.client.Subscription;
import logcluster.client.Worker;

/** Calls the library for the conformance suite. drivers/README.md describes the protocol. */
public final class Driver {
  private static final ObjectMapper JSON = new ObjectMapper();
  private static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);
  private static final Map<Long, Object> OBJECTS = new ConcurrentHashMap<>();
  private static final Map<Long, Thread> RUNNING = new ConcurrentHashMap<>();

  private record Handling(
      Job<JsonNode> job, CompletableFuture<String> failure, AtomicBoolean lost) {}

  private static final class Undecodable extends RuntimeException {
    private static final long serialVersionUID = 1;
    final transient Message<?> message;

    Undecodable(Message<?> message, Throwable cause) {
      super(cause);
      this.message = message;
    }
  }

  private record Working(Worker<JsonNode> worker, BlockingQueue<Optional<Handling>> started) {}

  public static void main(String[] args) throws IOException {
    var lines = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line = lines.readLine(); line != null; line = lines.readLine()) {
      var request = JSON.readTree(line);
      long id = request.get("id").asLong();
      var thread = new Thread(() -> respond(id, request));
      RUNNING.put(id, thread);
      thread.start();
    }
    System.exit(0);
  }

  private static void respond(long id, JsonNode request) {
    var response = JSON.createObjectNode().put("id", id);
    try {
      response.putPOJO("ok", perform(id, request));
    } catch (Exception e) {
      response.set("error", error(e));
    }
    RUNNING.remove(id);
    OUT.println(response);
  }

  @SuppressWarnings("unchecked")
  private static Object perform(long id, JsonNode request) throws Exception {
    Object on = OBJECTS.get(request.path("on").asLong());
    String topic = request.path("topic").asText();
    switch (request.get("do").asText()) {
      case "connect" -> OBJECTS.put(id, connect(request));
      case "producer" -> OBJECTS.put(id, ((Client) on).producer(topic, codec(request)));
      case "subscribe" -> OBJECTS.put(id, subscribe((Client) on, topic, request));
      case "work" -> OBJECTS.put(id, work((Client) on, topic, request));
      case "flush" -> ((Producer<?>) on).flush();
      case "ack" -> ((Subscription<?>) on).ack();
      case "settle" -> settle(((Handling) on).job, request);
      case "finish" -> ((Handling) on).failure.complete(request.path("fail").textValue());
      case "cancel" ->
          Optional.ofNullable(RUNNING.get(request.get("on").asLong())).ifPresent(Thread::interrupt);
      case "close" -> closeable(on).close();
      case "send" -> {
        return send((Producer<JsonNode>) on, request);
      }
      case "next" -> {
        return next((Subscription<JsonNode>) on, request);
      }
      case "take" -> {
        return take((Working) on, id);
      }
      case "lost" -> {
        return ((Handling) on).lost.get();
      }
      case "transact" -> {
        return transact((Client) on, request);
      }
      default -> throw new IllegalArgumentException("unknown request " + request.get("do"));
    }
    return null;
  }

  private static AutoCloseable closeable(Object object) {
    return object instanceof Working working ? working.worker : (AutoCloseable) object;
  }

  private static Client connect(JsonNode request) throws IOException {
    var tls = TlsChannelCredentials.newBuilder();
    if (request.hasNonNull("ca_file")) {
      tls.trustManager(new File(request.get("ca_file").asText()));
    }
    String password = request.path("password").asText();
    return Client.connect(
        request.get("address").asText(),
        options -> {
          given(request, "ca_file", file -> options.tls(tls));
          given(request, "user", user -> options.user(user.asText(), password));
          given(request, "timeout_ms", ms -> options.timeout(millis(ms)));
        });
  }

  private static Object send(Producer<JsonNode> producer, JsonNode request)
      throws InterruptedException {
    var futures = new ArrayList<CompletableFuture<Position>>();
    request.get("records").forEach(record -> futures.add(producer.send(outgoing(record))));
    if (!request.path("wait").asBoolean(true)) {
      return null;
    }
    var results = new ArrayList<Object>();
    for (var future : futures) {
      try {
        results.add(future.get());
      } catch (ExecutionException e) {
        results.add(Map.of("error", error(e.getCause())));
      } catch (InterruptedException e) {
        futures.forEach(each -> each.cancel(true));
        throw e;
      }
    }
    return results;
  }

  private static Object subscribe(Client client, String topic, JsonNode request) {
    return client.subscribe(
        topic,
        codec(request),
        options -> {
          options.setGroup(request.path("group").asText(""));
          options.setMaxUnacknowledged(request.path("max_unacknowledged").asInt());
          options.setSkipDeleted(request.path("skip_deleted").asBoolean());
          given(request, "latest", latest -> options.setLatest(true));
          given(request, "offset", offset -> options.setOffset(offset.asLong()));
          given(request, "timestamp_ms", ms -> options.setTimestampMs(ms.asLong()));
          request.path("partitions").forEach(each -> options.addPartitions(each.asInt()));
        });
  }

  private static Object next(Subscription<JsonNode> subscription, JsonNode request) {
    var batch = subscription.next(request.path("batch").asBoolean() ? 500 : 1);
    return batch.isEmpty() ? null : batch.stream().map(Driver::incoming).toList();
  }

  private static Working work(Client client, String topic, JsonNode request) {
    var options =
        new Worker.Options(
            request.get("group").asText(),
            request.path("concurrency").asInt(1),
            millis(request.path("lease_ms")));
    var started = new LinkedBlockingQueue<Optional<Handling>>();
    var worker =
        client.work(
            topic,
            codec(request),
            options,
            job -> {
              var failure = new CompletableFuture<String>();
              var lost = new AtomicBoolean();
              started.add(Optional.of(new Handling(job, failure, lost)));
              try {
                failure.get();
              } catch (InterruptedException e) {
                lost.set(true);
              }
              if (failure.join() != null) {
                throw new Exception(failure.join());
              }
            });
    CompletableFuture.runAsync(worker::join, task -> new Thread(task).start())
        .whenComplete((nothing, error) -> started.add(Optional.empty()));
    return new Working(worker, started);
  }

  private static Object take(Working working, long id) throws InterruptedException {
    var next = working.started.take();
    if (next.isEmpty()) {
      working.started.add(next);
      working.worker.join();
      return null;
    }
    OBJECTS.put(id, next.get());
    var job = next.get().job;
    return incoming(job.message()).put("delivery_count", job.deliveryCount());
  }

  private static void settle(Job<?> job, JsonNode request) {
    switch (request.get("action").asText()) {
      case "ack" -> job.ack();
      case "reject" -> job.reject(request.path("reason").asText());
      case "extend" -> job.extend(millis(request.get("delay_ms")));
      default -> job.retry(millis(request.path("delay_ms")));
    }
  }

  private static boolean transact(Client client, JsonNode request) {
    var outputs = new ArrayList<Output<?>>();
    for (var output : request.path("outputs")) {
      outputs.add(new Output<>(output.get("topic").asText(), codec(request), outgoing(output)));
    }
    if (request.path("inputs").isEmpty()) {
      client.transact(outputs);
      return true;
    }
    Object input = OBJECTS.get(request.get("inputs").get(0).asLong());
    return input instanceof Handling handling
        ? handling.job.transact(outputs)
        : ((Subscription<?>) input).transact(outputs);
  }

  private static Codec<JsonNode> codec(JsonNode request) {
    var nodes = JSON.getNodeFactory();
    return switch (request.path("codec").asText()) {
      case "json" -> Codec.json(JsonNode.class);
      case "string" -> adapt(Codec.string(), JsonNode::asText, nodes::textNode);
      default -> adapt(Codec.bytes(), Driver::bytes, nodes::binaryNode);
    };
  }

  private static <T> Codec<JsonNode> adapt(
      Codec<T> codec, Function<JsonNode, T> from, Function<T, JsonNode> to) {
    return new Codec<>(
        node -> codec.encoder().apply(from.apply(node)),
        bytes -> to.apply(codec.decoder().apply(bytes)));
  }

  private static Outgoing<JsonNode> outgoing(JsonNode record) {
    var outgoing = new Outgoing<>(null, record.hasNonNull("value") ? record.get("value") : null);
    given(record, "key", key -> outgoing.with(r -> r.setKey(ByteString.copyFrom(bytes(key)))));
    for (var header : record.path("headers")) {
      outgoing.header(header.get("name").asText(), bytes(header.path("value")));
    }
    given(record, "timestamp_ms", ms -> outgoing.with(r -> r.setTimestampMs(ms.asLong())));
    given(record, "partition", index -> outgoing.with(r -> r.setPartition(index.asInt())));
    given(record, "delay_ms", ms -> outgoing.delay(millis(ms)));
    return outgoing;
  }

  private static ObjectNode incoming(Message<JsonNode> message) {
    var record = message.record();
    var fields =
        JSON.createObjectNode()
            .put("topic", message.topic())
            .put("partition", message.partition())
            .put("offset", record.getOffset())
            .put("key", record.hasKey() ? record.getKey().toByteArray() : null)
            .put("timestamp_ms", record.getTimestampMs());
    var headers = fields.putArray("headers");
    for (var header : record.getHeadersList()) {
      byte[] value = header.hasValue() ? header.getValue().toByteArray() : null;
      headers.addObject().put("name", header.getKey()).put("value", value);
    }
    try {
      return fields.putPOJO("value", message.value());
    } catch (LogClusterException e) {
      throw new Undecodable(message, e);
    }
  }

  private static ObjectNode error(Throwable thrown) {
    if (thrown instanceof Undecodable bad) {
      return error(bad.getCause())
          .put("partition", bad.message.partition())
          .put("offset", bad.message.record().getOffset());
    }
    var fields = JSON.createObjectNode().put("message", thrown.toString());
    if (thrown instanceof LogClusterException error) {
      fields.put("name", error.name()).put("code", error.code()).put("hint", error.hint());
      fields.put("retriable", error.isRetriable()).put("definite", error.isDefinite());
    }
    return fields;
  }

  private static void given(JsonNode request, String field, Consumer<JsonNode> use) {
    if (request.hasNonNull(field)) {
      use.accept(request.get(field));
    }
  }

  private static Duration millis(JsonNode number) {
    return Duration.ofMillis(number.asLong());
  }

  private static byte[] bytes(JsonNode text) {
    return text.isTextual() ? Base64.getDecoder().decode(text.asText()) : null;
  }
}
