package logcluster.client;

import com.google.protobuf.ByteString;
import logcluster.v1.Acknowledgement;
import logcluster.v1.PartitionRecords;
import logcluster.v1.TransactRequest;

/**
 * A record from a {@link Subscription}.
 *
 * @param <T> the type of the value
 */
public final class Message<T> extends Delivery<T> {
  final Partition source;

  private final Subscription<T> subscription;
  private final ByteString cursor;

  record Partition(String topic, int index) {}

  Message(
      Subscription<T> subscription,
      PartitionRecords from,
      logcluster.v1.Record record,
      Codec<T> codec) {
    super(from.getTopic(), from.getPartition(), record, codec);
    this.subscription = subscription;
    this.source = new Partition(topic(), partition());
    this.cursor = from.getCursor();
  }

  /**
   * Acknowledges this record and the earlier ones of its partition. Does not wait for the commit.
   */
  @Override
  public void acknowledge() {
    subscription.acknowledge(this);
  }

  @Override
  boolean enlist(TransactRequest.Builder request) {
    request.addAcknowledgements(acknowledgement());
    return subscription.enlist(this);
  }

  @Override
  void conclude(State outcome) {
    subscription.conclude(this, outcome);
  }

  Acknowledgement acknowledgement() {
    return Acknowledgement.newBuilder()
        .setTopic(topic())
        .setPartition(partition())
        .setCursor(cursor)
        .setOffset(offset())
        .build();
  }
}
