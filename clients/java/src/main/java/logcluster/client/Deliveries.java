package logcluster.client;

import com.google.protobuf.ByteString;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BiFunction;
import java.util.stream.Stream;
import logcluster.v1.Acknowledgement;
import logcluster.v1.PartitionRecords;

/**
 * What has become of a subscription's records, across streams. It does no I/O, and the {@link Feed}
 * guards it.
 */
final class Deliveries<T> {
  /** As in the broker's window. */
  private static final int RECORD_OVERHEAD_BYTES = 64;

  enum State {
    /** Not handed out, or to be handed out again. */
    WAITING,
    OPEN,
    /** Acknowledged by the application, but its sends have not ended. */
    FINISHED,
    DONE,
    /**
     * Must be delivered again. In its partition, it blocks the acknowledgement of later records.
     */
    DROPPED
  }

  private record Source(ByteString cursor, String passId) {
    boolean isSamePass(Source other) {
      return !passId.isEmpty() && passId.equals(other.passId);
    }
  }

  /** One record. */
  static final class Delivery<T> {
    final Partition<T> partition;
    final long offset;
    State state = State.WAITING;
    Message<T> message;

    /** Null unless the application has the record, which it may even if that is dropped. */
    Sends.Window window;

    /** Has its handler called again. Null unless {@code process} has handed it out. */
    Runnable repeat;

    long openedAt;

    /** Whether the present stream has delivered it. */
    boolean isCurrent = true;

    private final int bytes;
    private Source source;

    private Delivery(Partition<T> partition, Source source, long offset, int bytes) {
      this.partition = partition;
      this.source = source;
      this.offset = offset;
      this.bytes = bytes;
    }

    Acknowledgement acknowledgement() {
      return Acknowledgement.newBuilder()
          .setTopic(partition.topic)
          .setPartition(partition.index)
          .setCursor(source.cursor)
          .setOffset(offset)
          .build();
    }
  }

  /** The unacknowledged records of a partition, in order: first the current, then the earlier. */
  static final class Partition<T> {
    final String topic;
    final int index;
    private final Deque<Delivery<T>> current = new ArrayDeque<>();

    /** From earlier streams, and not delivered again yet. */
    private final Deque<Delivery<T>> earlier = new ArrayDeque<>();

    /** The end of the processed prefix. */
    private Delivery<T> latest;

    private Delivery<T> unreported;

    /** Whether {@code latest} is of an earlier stream, and unknown to the present one. */
    private boolean isStranded;

    private Partition(String topic, int index) {
      this.topic = topic;
      this.index = index;
    }
  }

  private final Map<Map.Entry<String, Integer>, Partition<T>> partitions = new HashMap<>();
  private final List<Partition<T>> changed = new ArrayList<>();

  /** The records that nobody has taken, in the order of their arrival. */
  final Deque<Delivery<T>> ready = new ArrayDeque<>();

  /** Changes whenever all waiting records are dropped. */
  long generation;

  long unreportedRecords;
  long unreportedBytes;

  /** Adds the records, except those that the application still holds or has finished. */
  void add(PartitionRecords from, BiFunction<Delivery<T>, Records.Slice, Message<T>> newMessage) {
    var partition = partition(from.getTopic(), from.getPartition());
    var source = new Source(from.getCursor(), from.getPassId());
    forgetOtherPasses(partition, source);
    for (var batch : from.getBatchesList()) {
      for (var slice : Records.split(batch)) {
        if (slice.offset() < from.getFirstOffset()) {
          continue;
        }
        var delivery =
            new Delivery<>(partition, source, slice.offset(), slice.end() - slice.start());
        if (!isProcessed(delivery) && !adopt(delivery)) {
          delivery.message = newMessage.apply(delivery, slice);
          partition.current.add(delivery);
          ready.add(delivery);
        }
      }
    }
    advance(partition);
  }

  /** Notes where the broker starts a partition. */
  void start(Acknowledgement position) {
    var partition = partition(position.getTopic(), position.getPartition());
    var source = new Source(position.getCursor(), position.getPassId());
    var start = new Delivery<>(partition, source, position.getOffset(), 0);
    forgetOtherPasses(partition, source);
    while (!partition.earlier.isEmpty() && partition.earlier.element().offset <= start.offset) {
      drop(partition.earlier.remove());
    }
    var latest = partition.latest;
    if (latest == null || !source.isSamePass(latest.source) || latest.offset <= start.offset) {
      partition.latest = start;
      partition.isStranded = false;
    }
    advance(partition);
  }

  void complete(Delivery<T> delivery) {
    delivery.state = State.DONE;
    delivery.message = null;
    delivery.repeat = null;
    advance(delivery.partition);
  }

  void drop(Delivery<T> delivery) {
    delivery.state = State.DROPPED;
    delivery.message = null;
    delivery.repeat = null;
  }

  /** Forgets this record and the later ones of its partition. The stream must then be ended. */
  void rewind(Delivery<T> first) {
    var partition = first.partition;
    while (first.state != State.DROPPED) {
      drop((partition.earlier.isEmpty() ? partition.current : partition.earlier).removeLast());
    }
  }

  /** Drops the waiting records, except in the gaps below records that have been handed out. */
  void dropUntouched() {
    ready.clear();
    for (var partition : partitions.values()) {
      var current = partition.current;
      for (var each = current.descendingIterator(); each.hasNext(); ) {
        var delivery = each.next();
        if (delivery.state != State.WAITING && delivery.state != State.DROPPED) {
          break;
        }
        drop(delivery);
      }
    }
  }

  void dropWaiting() {
    ready.clear();
    generation++;
    current().filter(delivery -> delivery.state == State.WAITING).forEach(this::drop);
  }

  /** After a stream or a recall, delivery continues after the acknowledgements. */
  void restart() {
    dropWaiting();
    takeUnreported();
    for (var partition : partitions.values()) {
      while (!partition.current.isEmpty()) {
        partition.current.getLast().isCurrent = false;
        partition.earlier.addFirst(partition.current.removeLast());
      }
      while (!partition.earlier.isEmpty() && partition.earlier.getLast().state == State.DROPPED) {
        partition.earlier.removeLast();
      }
    }
  }

  /** Returns whether the present stream has a record whose outcome is still to come. */
  boolean hasUndecided() {
    return current().anyMatch(each -> each.state != State.DONE && each.state != State.DROPPED);
  }

  boolean hasWaiting() {
    return current().anyMatch(each -> each.state == State.WAITING);
  }

  /** Returns whether every earlier record of its partition is processed. */
  boolean isFirst(Delivery<T> delivery) {
    var partition = delivery.partition;
    return (partition.current.isEmpty() ? partition.earlier : partition.current).peek() == delivery;
  }

  /** Returns whether an acknowledgement can only be presented on a new stream. */
  boolean hasStranded() {
    return partitions.values().stream().anyMatch(partition -> partition.isStranded);
  }

  /** Returns the acknowledgements for the first message of a stream. */
  List<Acknowledgement> takeLatest() {
    var latest = new ArrayList<Acknowledgement>();
    for (var partition : partitions.values()) {
      partition.isStranded = false;
      if (partition.latest != null) {
        latest.add(partition.latest.acknowledgement());
      }
    }
    return latest;
  }

  List<Acknowledgement> takeUnreported() {
    var acknowledgements = changed.stream().map(each -> each.unreported.acknowledgement()).toList();
    changed.forEach(partition -> partition.unreported = null);
    changed.clear();
    unreportedRecords = unreportedBytes = 0;
    return acknowledgements;
  }

  private Stream<Delivery<T>> current() {
    return partitions.values().stream().flatMap(partition -> partition.current.stream());
  }

  private Partition<T> partition(String topic, int index) {
    return partitions.computeIfAbsent(
        Map.entry(topic, index), key -> new Partition<>(topic, index));
  }

  private void forgetOtherPasses(Partition<T> partition, Source source) {
    if (!partition.earlier.isEmpty() && !source.isSamePass(partition.earlier.element().source)) {
      partition.earlier.forEach(this::drop);
      partition.earlier.clear();
    }
  }

  /** Acknowledges a record that was processed while the stream was being opened. */
  private boolean isProcessed(Delivery<T> arrived) {
    var partition = arrived.partition;
    var latest = partition.latest;
    if (latest == null
        || arrived.offset > latest.offset
        || !arrived.source.isSamePass(latest.source)) {
      return false;
    }
    if (arrived.offset == latest.offset) {
      partition.latest = arrived;
      partition.isStranded = false;
    }
    report(arrived);
    return true;
  }

  /** Returns true if an earlier delivery of this record goes on, with the new cursor. */
  private boolean adopt(Delivery<T> arrived) {
    var partition = arrived.partition;
    while (!partition.earlier.isEmpty() && partition.earlier.element().offset <= arrived.offset) {
      var known = partition.earlier.remove();
      // One below the arrived record has expired or was compacted away in the meantime.
      if (known.state != State.DROPPED) {
        partition.current.add(known);
        known.source = arrived.source;
        known.isCurrent = true;
        if (known.offset == arrived.offset) {
          return true;
        }
      }
    }
    return false;
  }

  private void advance(Partition<T> partition) {
    while (true) {
      var queue = partition.current.isEmpty() ? partition.earlier : partition.current;
      if (queue.isEmpty() || queue.element().state != State.DONE) {
        return;
      }
      partition.latest = queue.remove();
      partition.isStranded = !partition.latest.isCurrent;
      if (partition.latest.isCurrent) {
        report(partition.latest);
      }
    }
  }

  private void report(Delivery<T> delivery) {
    if (delivery.partition.unreported == null) {
      changed.add(delivery.partition);
    }
    delivery.partition.unreported = delivery;
    unreportedRecords++;
    unreportedBytes += delivery.bytes + RECORD_OVERHEAD_BYTES;
  }
}
