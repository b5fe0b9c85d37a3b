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

  /** The one before it in its batch and partition, until this one is acknowledged. */
  Message<T> previous;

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
    return subscription.enlist(this, request);
  }

  @Override
  void conclude(TransactRequest.Builder request, State outcome) {
    subscription.conclude(this, request, outcome);
  }

  /**
   * Returns whether acknowledging this record would cover an earlier one whose transaction has
   * failed.
   *
   * @param request the transaction that would acknowledge it
   * @throws IllegalStateException if an earlier one is in another transaction, which may still fail
   */
  boolean wouldSkipFailure(TransactRequest.Builder request) {
    boolean failed = false;
    for (var earlier = previous;
        earlier != null && !earlier.isIn(request);
        earlier = earlier.previous) {
      if (earlier.state == State.IN_TRANSACTION) {
        throw earlier.misuse();
      }
      failed |= earlier.state == State.FAILED || earlier.state == State.IN_DOUBT;
    }
    return failed;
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
