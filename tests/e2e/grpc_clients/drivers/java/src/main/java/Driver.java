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
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;
import java.util.function.Function;
import logcluster.client.AckMode;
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
import logcluster.v1.PartitionLag;
import logcluster.v1.TopicInfo;

/** Calls the library for the conformance suite. drivers/README.md describes the protocol. */
public final class Driver {
  private static final ObjectMapper JSON = new ObjectMapper();
  private static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);
  private static final Map<Long, Object> OBJECTS = new ConcurrentHashMap<>();
  private static final Map<Long, Thread> RUNNING = new ConcurrentHashMap<>();

  /** A running handler, which makes the calls that it is given. A task has no job. */
  private static final class Handling {
    final Message<JsonNode> message;
    final Job<JsonNode> job;
    final BlockingQueue<Callable<Boolean>> steps = new LinkedBlockingQueue<>();
    volatile boolean lost;

    Handling(Message<JsonNode> message, Job<JsonNode> job) {
      this.message = message;
      this.job = job;
    }

    void serve(BlockingQueue<Optional<Handling>> started) throws Exception {
      started.add(Optional.of(this));
      for (boolean goesOn = true; goesOn; ) {
        try {
          goesOn = steps.take().call();
        } catch (InterruptedException e) {
          lost = true;
        }
      }
    }

    Object call(Callable<Object> action) throws Exception {
      var task = new FutureTask<>(action);
      steps.add(() -> {
        task.run();
        return true;
      });
      try {
        return task.get();
      } catch (ExecutionException e) {
        throw (Exception) e.getCause();
      }
    }

    void finish(JsonNode request) {
      String failure = request.path("fail").textValue();
      steps.add(() -> {
        if (failure == null) {
          return false;
        }
        throw request.path("raise").asBoolean() ? new BadAddress(failure) : new Exception(failure);
      });
    }
  }

  private static final class BadAddress extends Exception {
    private static final long serialVersionUID = 1;

    BadAddress(String message) {
      super(message);
    }
  }

  private static final class Undecodable extends RuntimeException {
    private static final long serialVersionUID = 1;
    final transient Message<?> message;

    Undecodable(Message<?> message, Throwable cause) {
      super(cause);
      this.message = message;
    }
  }

  /** A worker, or a subscription that is being processed. */
  private record Working(
      AutoCloseable source,
      CompletableFuture<Void> end,
      BlockingQueue<Optional<Handling>> started) {
    static Working of(
        AutoCloseable source, Runnable run, BlockingQueue<Optional<Handling>> started) {
      var end = CompletableFuture.runAsync(run, task -> new Thread(task).start());
      end.whenComplete((nothing, error) -> started.add(Optional.empty()));
      return new Working(source, end, started);
    }
  }

  /** A subscription, and with manual acknowledgements, the messages that have none yet. */
  private record Reading(
      Subscription<JsonNode> subscription, AckMode mode, Map<String, Message<?>> open) {}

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
      case "ack" -> ack((Reading) on, request);
      case "process" -> OBJECTS.put(id, process(((Reading) on).subscription, request));
      case "settle" -> settle(((Handling) on).job, request);
      case "finish" -> ((Handling) on).finish(request);
      case "cancel" ->
          Optional.ofNullable(RUNNING.get(request.get("on").asLong())).ifPresent(Thread::interrupt);
      case "close" -> close(on, request);
      case "send" -> {
        var producer = (Producer<JsonNode>) on;
        return OBJECTS.get(request.path("as").asLong(-1)) instanceof Handling handling
            ? handling.call(() -> send(producer, request))
            : send(producer, request);
      }
      case "create_topic" -> {
        return topic(createTopic((Client) on, request));
      }
      case "describe_topic" -> {
        return topic(((Client) on).describeTopic(request.get("name").asText()));
      }
      case "lag" -> {
        return ((Client) on).lag(request.get("group").asText()).stream().map(Driver::lag).toList();
      }
      case "next" -> {
        return next((Reading) on, request);
      }
      case "take" -> {
        return take((Working) on, id);
      }
      case "lost" -> {
        return ((Handling) on).lost;
      }
      case "transact" -> {
        return transact((Client) on, request);
      }
      default -> throw new IllegalArgumentException("unknown request " + request.get("do"));
    }
    return null;
  }

  private static void close(Object object, JsonNode request) throws Exception {
    if (object instanceof Client client && request.hasNonNull("deadline_ms")) {
      client.close(millis(request.get("deadline_ms")));
    } else if (object instanceof Working working) {
      working.source.close();
    } else if (object instanceof Reading reading) {
      reading.subscription.close();
    } else {
      ((AutoCloseable) object).close();
    }
  }

  private static TopicInfo createTopic(Client client, JsonNode request) {
    return client.createTopic(
        request.get("name").asText(),
        topic -> {
          topic.setPartitions(request.path("partitions").asInt());
          topic.setExistOk(request.path("exist_ok").asBoolean());
          for (var setting : request.path("config").properties()) {
            topic.putConfig(setting.getKey(), setting.getValue().asText());
          }
        });
  }

  private static ObjectNode topic(TopicInfo info) {
    var fields = JSON.createObjectNode().put("name", info.getName());
    var partitions = fields.putPOJO("config", info.getConfigMap()).putArray("partitions");
    for (var each : info.getPartitionsList()) {
      partitions
          .addObject()
          .put("partition", each.getPartition())
          .put("leader", each.hasLeaderId() ? each.getLeaderId() : null)
          .putPOJO("replicas", each.getReplicaIdsList())
          .putPOJO("in_sync", each.getInSyncReplicaIdsList());
    }
    return fields;
  }

  private static ObjectNode lag(PartitionLag lag) {
    return JSON.createObjectNode()
        .put("topic", lag.getTopic())
        .put("partition", lag.getPartition())
        .put("end_offset", lag.getEndOffset())
        .put("lag", lag.getLag());
  }

  private static Client connect(JsonNode request) throws IOException {
    var tls = TlsChannelCredentials.newBuilder();
    if (request.hasNonNull("ca_file")) {
      tls.trustManager(new File(request.get("ca_file").asText()));
    }
    String name = request.path("user").asText();
    String password = request.path("password").asText();
    return Client.connect(
        request.get("address").asText(),
        options -> {
          given(request, "ca_file", file -> options.tls(tls));
          given(request, "user", user -> options.user(name, password));
          given(request, "password_file", file -> options.user(name, Path.of(file.asText())));
          given(request, "client_id", id -> options.clientId(id.asText()));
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
        var stored = future.get();
        results.add(
            JSON.createObjectNode()
                .put("partition", stored.partition())
                .put("offset", stored.offset())
                .put("duplicate", stored.isDuplicate()));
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
    var mode = request.path("manual_ack").asBoolean() ? AckMode.MANUAL : AckMode.AUTOMATIC;
    var subscription =
        client.subscribe(
            topic,
            codec(request),
            mode,
            options -> {
              options.setGroup(request.path("group").asText(""));
              options.setMaxUnacknowledged(request.path("max_unacknowledged").asInt());
              options.setSkipDeleted(request.path("skip_deleted").asBoolean());
              given(request, "latest", latest -> options.setLatest(true));
              given(request, "offset", offset -> options.setOffset(offset.asLong()));
              given(request, "timestamp_ms", ms -> options.setTimestampMs(ms.asLong()));
              request.path("partitions").forEach(each -> options.addPartitions(each.asInt()));
            });
    return new Reading(subscription, mode, new ConcurrentHashMap<>());
  }

  private static Object next(Reading reading, JsonNode request) {
    var batch = reading.subscription.next(request.path("batch").asBoolean() ? 500 : 1);
    if (reading.mode == AckMode.AUTOMATIC) {
      reading.open.clear();
    }
    batch.forEach(each -> reading.open.put(each.partition() + "@" + each.offset(), each));
    return batch.isEmpty() ? null : batch.stream().map(Driver::incoming).toList();
  }

  private static void ack(Reading reading, JsonNode request) {
    if (request.hasNonNull("offset")) {
      reading.open.remove(request.get("partition") + "@" + request.get("offset")).ack();
    } else {
      reading.subscription.ack();
    }
  }

  private static Working process(Subscription<JsonNode> subscription, JsonNode request) {
    var started = new LinkedBlockingQueue<Optional<Handling>>();
    Runnable run =
        () ->
            subscription.process(
                message -> new Handling(message, null).serve(started),
                options -> {
                  given(request, "concurrency", count -> options.concurrency(count.asInt()));
                  given(request, "retry", retry -> options.retry());
                  given(request, "time_limit_ms", ms -> options.timeLimit(millis(ms)));
                });
    return Working.of(subscription, run, started);
  }

  private static Working work(Client client, String topic, JsonNode request) {
    var options =
        new Worker.Options(
            request.get("group").asText(),
            request.path("concurrency").asInt(1),
            millis(request.path("lease_ms")),
            millis(request.path("time_limit_ms")));
    var started = new LinkedBlockingQueue<Optional<Handling>>();
    var worker =
        client.work(
            topic, codec(request), options, job -> new Handling(job.message(), job).serve(started));
    return Working.of(worker, worker::join, started);
  }

  private static Object take(Working working, long id) throws Exception {
    var next = working.started.take();
    if (next.isEmpty()) {
      working.started.add(next);
      try {
        return working.end.get();
      } catch (ExecutionException e) {
        throw (Exception) e.getCause();
      }
    }
    var handling = next.get();
    OBJECTS.put(id, handling);
    var fields = incoming(handling.message);
    return handling.job == null
        ? fields
        : fields.put("delivery_count", handling.job.deliveryCount());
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
        : ((Reading) input).subscription.transact(outputs);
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
    given(record, "ttl_ms", ms -> outgoing.timeToLive(millis(ms)));
    given(record, "priority", priority -> outgoing.priority(priority.asInt()));
    given(record, "message_id", id -> outgoing.messageId(id.asText()));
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
