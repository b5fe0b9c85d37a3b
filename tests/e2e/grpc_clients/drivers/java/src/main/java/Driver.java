import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;
import java.util.function.Function;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.client.Delivery;
import logcluster.client.Job;
import logcluster.client.LogClusterException;
import logcluster.client.Message;
import logcluster.client.Outgoing;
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

  private record Reader(Subscription<JsonNode> subscription, List<Message<JsonNode>> current) {}

  private record Handling(Job<JsonNode> job, CompletableFuture<String> failure) {}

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
      case "ack" -> ((Reader) on).current.forEach(Message::acknowledge);
      case "settle" -> settle(((Handling) on).job, request);
      case "finish" -> ((Handling) on).failure.complete(request.path("fail").textValue());
      case "cancel" ->
          Optional.ofNullable(RUNNING.get(request.get("on").asLong())).ifPresent(Thread::interrupt);
      case "close" -> closeable(on).close();
      case "send" -> {
        return send((Producer<JsonNode>) on, request);
      }
      case "next" -> {
        return next((Reader) on, request);
      }
      case "take" -> {
        return take((Working) on, id);
      }
      case "lost" -> {
        return ((Handling) on).job.isLeaseLost();
      }
      case "transact" -> {
        return transact((Client) on, request);
      }
      default -> throw new IllegalArgumentException("unknown request " + request.get("do"));
    }
    return null;
  }

  private static AutoCloseable closeable(Object object) {
    if (object instanceof Reader reader) {
      return reader.subscription;
    }
    return object instanceof Working working ? working.worker : (AutoCloseable) object;
  }

  private static Client connect(JsonNode request) {
    var builder = Client.builder(request.get("address").asText());
    given(request, "ca_file", file -> builder.tls(Path.of(file.asText())));
    given(request, "user", user -> builder.user(user.asText(), request.path("password").asText()));
    given(request, "timeout_ms", ms -> builder.timeout(millis(ms)));
    return builder.connect();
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

  private static Reader subscribe(Client client, String topic, JsonNode request) {
    var builder = client.subscription(topic, codec(request));
    given(request, "group", group -> builder.group(group.asText()));
    given(request, "latest", latest -> builder.fromLatest());
    given(request, "offset", offset -> builder.fromOffset(offset.asLong()));
    given(request, "timestamp_ms", ms -> builder.fromTime(Instant.ofEpochMilli(ms.asLong())));
    given(request, "partitions", list -> builder.partitions(JSON.convertValue(list, int[].class)));
    given(request, "max_unacknowledged", count -> builder.maxUnacknowledged(count.asInt()));
    return new Reader(builder.open(), new CopyOnWriteArrayList<>());
  }

  private static Object next(Reader reader, JsonNode request) {
    int count = request.path("batch").asBoolean() ? 500 : 1;
    reader.current.clear();
    reader.current.addAll(reader.subscription.poll(count, Duration.ofDays(1)));
    return reader.current.isEmpty() ? null : reader.current.stream().map(Driver::incoming).toList();
  }

  private static Working work(Client client, String topic, JsonNode request) {
    var builder = client.worker(request.get("group").asText(), topic, codec(request));
    given(request, "concurrency", count -> builder.concurrency(count.asInt()));
    given(request, "lease_ms", ms -> builder.lease(millis(ms)));
    var started = new LinkedBlockingQueue<Optional<Handling>>();
    var worker =
        builder.start(
            job -> {
              var failure = new CompletableFuture<String>();
              started.add(Optional.of(new Handling(job, failure)));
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
    return incoming(next.get().job);
  }

  private static void settle(Job<?> job, JsonNode request) {
    switch (request.get("action").asText()) {
      case "ack" -> job.acknowledge();
      case "reject" -> job.reject(request.path("reason").asText());
      case "extend" -> job.extend(millis(request.get("delay_ms")));
      default ->
          Optional.ofNullable(request.get("delay_ms"))
              .map(Driver::millis)
              .ifPresentOrElse(job::retry, job::retry);
    }
  }

  private static boolean transact(Client client, JsonNode request) {
    var inputs = new ArrayList<Delivery<?>>();
    for (var id : request.path("inputs")) {
      Object input = OBJECTS.get(id.asLong());
      inputs.addAll(
          input instanceof Reader reader ? reader.current : List.of(((Handling) input).job));
    }
    return client.transact(
        inputs,
        transaction -> {
          for (var output : request.path("outputs")) {
            transaction.send(output.get("topic").asText(), codec(request), outgoing(output));
          }
        });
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
    return Codec.of(node -> codec.encode(from.apply(node)), bytes -> to.apply(codec.decode(bytes)));
  }

  private static Outgoing<JsonNode> outgoing(JsonNode record) {
    byte[] key = bytes(record.path("key"));
    Outgoing<JsonNode> outgoing =
        record.hasNonNull("value")
            ? Outgoing.of(record.get("value")).key(key)
            : Outgoing.tombstone(key);
    for (var header : record.path("headers")) {
      outgoing.header(header.get("name").asText(), bytes(header.path("value")));
    }
    given(record, "timestamp_ms", ms -> outgoing.timestamp(Instant.ofEpochMilli(ms.asLong())));
    given(record, "partition", partition -> outgoing.partition(partition.asInt()));
    given(record, "delay_ms", ms -> outgoing.delay(millis(ms)));
    return outgoing;
  }

  private static JsonNode incoming(Delivery<JsonNode> delivery) {
    var fields =
        JSON.createObjectNode()
            .put("topic", delivery.topic())
            .put("partition", delivery.partition())
            .put("offset", delivery.offset())
            .put("key", delivery.keyBytes())
            .put("timestamp_ms", delivery.timestamp().toEpochMilli())
            .putPOJO("headers", delivery.headers())
            .putPOJO("value", delivery.value());
    return delivery instanceof Job<?> job
        ? fields.put("delivery_count", job.deliveryCount())
        : fields;
  }

  private static JsonNode error(Throwable thrown) {
    var fields = JSON.createObjectNode().put("message", thrown.toString());
    if (thrown instanceof LogClusterException error) {
      fields.put("name", error.name()).put("code", error.code()).put("hint", error.hint());
      fields.put("retriable", error.isRetriable()).put("definite", error.isDefinite());
      if (error.name().equals(LogClusterException.UNDECODABLE_RECORD)) {
        for (String fact : List.of("partition", "offset")) {
          fields.put(fact, Long.parseLong(error.facts().get(fact)));
        }
      }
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
