// The load generator of bench/matrix for the Java library. steps.py describes its arguments, input and output.
import module java.base;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import io.grpc.TlsChannelCredentials;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.client.Outgoing;
import logcluster.client.Output;
import logcluster.client.Worker;

static final ObjectMapper JSON = new ObjectMapper();

static final class Step {
  final String action, name, group;
  final int limit, callers, keys;
  final double seconds;
  final Duration delay;
  final List<byte[]> values;
  final AtomicInteger count = new AtomicInteger();
  volatile long start;

  Step(JsonNode request) throws IOException {
    action = request.get("action").asText();
    name = request.get("name").asText();
    group = request.get("group").asText();
    limit = request.get("limit").asInt();
    callers = request.get("callers").asInt();
    keys = request.get("keys").asInt();
    seconds = request.get("seconds").asDouble();
    delay = Duration.ofMillis(request.get("delay_ms").asLong());
    values = Files.readAllLines(Path.of(request.get("input").asText())).stream().map(String::getBytes).toList();
  }

  /** Counts a finished record, and returns whether more are wanted. The first call starts the clock. */
  boolean add() {
    if (start == 0) {
      start = System.nanoTime();
    }
    return count.incrementAndGet() < limit && elapsed() < seconds;
  }

  double elapsed() {
    return (System.nanoTime() - start) / 1e9;
  }

  void repeat(Consumer<Outgoing<byte[]>> send) {
    var random = ThreadLocalRandom.current();
    do {
      var record = new Outgoing<>("customer-" + random.nextInt(keys), values.get(random.nextInt(values.size())));
      send.accept(delay.isZero() ? record : record.delay(delay));
    } while (add());
  }
}

Client client;

void send(Step step, boolean waits) {
  var producer = client.producer(step.name, Codec.bytes());
  step.repeat(waits ? record -> producer.send(record).join() : producer::send);
  producer.flush();
}

void transact(Step step) throws Exception {
  Runnable caller = () -> step.repeat(record -> client.transact(List.of(new Output<>(step.name, Codec.bytes(), record))));
  try (var threads = Executors.newVirtualThreadPerTaskExecutor()) {
    for (var result : threads.invokeAll(Collections.nCopies(step.callers, Executors.callable(caller)))) {
      result.get();
    }
  }
}

void read(Step step) {
  var following = new long[100];
  try (var subscription = client.subscribe(step.name, Codec.bytes(), options -> options.setGroup(step.group))) {
    for (var message : subscription) {
      if (message.offset() < following[message.partition()]) {
        throw new IllegalStateException("partition " + message.partition() + " is out of order");
      }
      following[message.partition()] = message.offset() + 1;
      if (!step.add()) {
        break;
      }
    }
  }
}

void work(Step step) throws InterruptedException {
  var over = new CountDownLatch(1);
  var options = new Worker.Options(step.group, 1);
  try (var _ = client.work(step.name, Codec.bytes(), options, _ -> { if (!step.add()) over.countDown(); })) {
    over.await();
  }
}

Client connect(JsonNode access) throws IOException {
  var addresses = String.join(",", JSON.convertValue(access.get("addresses"), String[].class));
  if (access.get("ca_file").asText().isEmpty()) {
    return Client.connect(addresses);
  }
  var tls = TlsChannelCredentials.newBuilder().trustManager(new File(access.get("ca_file").asText()));
  return Client.connect(addresses, o -> o.tls(tls).user(access.get("user").asText(), access.get("password").asText()));
}

void main(String[] args) throws Exception {
  client = connect(JSON.readTree(args[1]));
  IO.println("{}");
  for (String line; (line = IO.readln()) != null; ) {
    var step = new Step(JSON.readTree(line));
    switch (step.action) {
      case "write" -> send(step, false);
      case "call" -> send(step, true);
      case "transact" -> transact(step);
      case "read" -> read(step);
      case "work" -> work(step);
      default -> throw new IllegalArgumentException(step.action);
    }
    IO.println(JSON.writeValueAsString(Map.of("count", step.count.get(), "seconds", step.elapsed())));
  }
}
