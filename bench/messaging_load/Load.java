import java.util.HashMap;
import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.client.Producer;
import logcluster.client.Worker;

/** The load generator of bench/messaging.py for the Java library; see main.go. */
public class Load {
  static final Map<String, String> flags = new HashMap<>();

  static int number(String flag) {
    return Integer.parseInt(flags.get(flag));
  }

  static long send(Producer<byte[]> producer, int count) {
    var value = new byte[number("-size")];
    new Random().nextBytes(value);
    var keys = IntStream.range(0, number("-keys")).mapToObj(n -> "customer-" + n).toList();
    long start = System.nanoTime();
    for (int i = 0; i < count; i++) {
      producer.send(keys.isEmpty() ? null : keys.get(i % keys.size()), value);
    }
    producer.flush();
    return start;
  }

  static long subscribe(Client client, String topic, int count) {
    long start = 0;
    var following = new long[10_000];
    try (var subscription = client.subscribe(topic, Codec.bytes(), o -> o.setGroup(topic))) {
      for (var message : subscription) {
        if (start == 0) {
          start = System.nanoTime();
        }
        if (message.record().getOffset() != following[message.partition()]++) {
          throw new IllegalStateException("partition " + message.partition() + " is out of order");
        }
        if (--count == 0) {
          break;
        }
      }
    }
    return start;
  }

  static long work(Client client, String topic, String step, int count) throws InterruptedException {
    var start = new AtomicLong();
    var remaining = new CountDownLatch(count);
    var options = new Worker.Options(topic + "-" + step, Integer.parseInt(step.substring("work-".length())));
    var worker =
        client.work(
            topic,
            Codec.bytes(),
            options,
            job -> {
              start.compareAndSet(0, System.nanoTime());
              remaining.countDown();
            });
    remaining.await();
    worker.close();
    return start.get();
  }

  static void report(int count, long start) {
    System.out.println("{\"records\": " + count + ", \"seconds\": " + (System.nanoTime() - start) / 1e9 + "}");
  }

  public static void main(String[] args) throws InterruptedException {
    for (int i = 0; i < args.length - 2; i++) {
      flags.put(args[i].split("=")[0], args[i].split("=")[1]);
    }
    var topic = flags.get("-topic");
    int records = number("-records");
    int total = number("-warm-up") + records;
    try (var client = Client.connect(args[args.length - 1])) {
      var producer = client.producer(topic, Codec.bytes());
      report(total - records, send(producer, total - records));
      for (var input = new Scanner(System.in); input.hasNext(); ) {
        var step = input.next();
        switch (step) {
          case "send" -> report(records, send(producer, records));
          case "subscribe" -> report(total, subscribe(client, topic, total));
          default -> report(total, work(client, topic, step, total));
        }
      }
    }
  }
}
