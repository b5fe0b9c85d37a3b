package logcluster.client;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import logcluster.v1.TopicRecords;

/** Collects the outputs of {@link Client#transact}. Not thread-safe. */
public final class Transaction {
  private final Map<String, TopicRecords.Builder> outputs = new LinkedHashMap<>();
  private boolean ended;

  private Transaction() {}

  /** Adds a value with a key, which may be null. */
  public <T> Transaction send(String topic, Codec<T> codec, String key, T value) {
    return send(topic, codec, Outgoing.of(value).key(key));
  }

  /** Adds a record. A transaction holds at most 10,000 records and 16 MiB. */
  public <T> Transaction send(String topic, Codec<T> codec, Outgoing<T> outgoing) {
    if (ended) {
      throw new IllegalStateException("the transaction has ended");
    }
    var record = outgoing.encode(codec);
    outputs
        .computeIfAbsent(topic, name -> TopicRecords.newBuilder().setTopic(name))
        .addRecords(record);
    return this;
  }

  static List<TopicRecords> collect(Consumer<Transaction> body) {
    var transaction = new Transaction();
    try {
      body.accept(transaction);
    } finally {
      transaction.ended = true;
    }
    return transaction.outputs.values().stream().map(TopicRecords.Builder::build).toList();
  }
}
