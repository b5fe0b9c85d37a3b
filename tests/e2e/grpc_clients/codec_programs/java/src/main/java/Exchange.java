import com.google.protobuf.Timestamp;
import java.io.IOException;
import java.math.BigInteger;
import java.nio.file.Files;
import java.nio.file.Path;
import logcluster.client.Client;
import logcluster.client.Codec;
import logcluster.client.LogClusterException;
import logcluster.client.SchemaRegistry;
import logcluster.client.Subject;
import shop.Money;
import shop.Order;

/** See test_codecs_across_languages.py. */
public class Exchange {
  record Event(BigInteger id, Object balance, int count) {}

  static final Money MONEY =
      Money.newBuilder().setCurrencyCode("€").setCents(Long.MAX_VALUE).build();
  static final Order.Line LINE =
      Order.Line.newBuilder().setPrice(MONEY).setSerial((1L << 53) + 1).build();
  static final Order ORDER =
      Order.newBuilder()
          .putCounts("a", -1)
          .setId(Long.parseUnsignedLong("18446744073709551615"))
          .setBalance(Long.MIN_VALUE)
          .setPlacedAt(Timestamp.newBuilder().setSeconds(1).setNanos(2))
          .addLines(LINE)
          .setNote("")
          .build();
  static final Event SAMPLE = new Event(new BigInteger("18446744073709551615"), -(1L << 53) - 1, 3);
  static final Subject ORDERS = Subject.ofTopic("orders");

  public static void main(String[] args) throws IOException {
    Path passwordFile = Path.of(args[4]);
    String password = Files.readString(passwordFile);
    var registry =
        new SchemaRegistry(args[2], o -> o.caFile(Path.of(args[3])).user("root", passwordFile));
    try (var client = Client.connect(args[1], o -> o.user("root", password))) {
      if (args[0].equals("write")) {
        write(client, "orders", registry.protobuf(ORDERS, ORDER), ORDER);
        write(client, "lines", registry.protobuf(Subject.ofTopic("lines"), LINE), LINE);
        write(
            client,
            "events",
            registry.json(Subject.ofTopic("events"), Event.class, args[5]),
            SAMPLE);
        printName(() -> registry.protobuf(ORDERS, MONEY));
        printName(() -> registry.protobuf(Subject.ofTopic("other").lookUp(), ORDER));
        printName(() -> registry.json(ORDERS, Event.class));
        return;
      }
      read(client, "orders", registry.protobuf(ORDERS.readOnly(), ORDER), ORDER);
      read(client, "lines", SchemaRegistry.protobufReader(LINE), LINE);
      read(client, "events", SchemaRegistry.jsonReader(Event.class), SAMPLE);
    }
    // Both messages are the first of their files, so only the subject's versions tell them apart.
    byte[] order =
        registry.protobuf(ORDERS.lookUp(), ORDER).encoder().apply(Order.getDefaultInstance());
    try {
      registry.protobuf(ORDERS.readOnly(), MONEY).decoder().apply(order);
    } catch (IOException e) {
      System.out.println(e.getMessage());
    }
  }

  static <T> void write(Client client, String topic, Codec<T> codec, T value) {
    client.producer(topic, codec).send("java", value).join();
  }

  static <T> void read(Client client, String topic, Codec<T> codec, T expected) {
    try (var subscription = client.subscribe(topic, codec, options -> {})) {
      for (var message : subscription) {
        System.out.println(topic + " " + message.key() + " " + expected.equals(message.value()));
        if (message.key().equals("end")) {
          return;
        }
      }
    }
  }

  static void printName(Runnable failing) {
    try {
      failing.run();
    } catch (LogClusterException e) {
      System.out.println(e.name());
    }
  }
}
