package logcluster.client;

import static java.util.Comparator.comparingLong;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import com.google.protobuf.ByteString;
import io.grpc.Deadline;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Consumer;
import logcluster.v1.BatchResult;
import logcluster.v1.OutgoingBatch;
import logcluster.v1.OutgoingRecord;
import logcluster.v1.TopicLayout;

/** A producer's unconfirmed records, by partition. It does no I/O, and the producer guards it. */
final class Lanes {
  private static final int OVERDUE_MS = 500;
  private static final int MAX_BATCHES = 1_000;
  private static final int MAX_SPECIAL_RECORDS = 1_000;
  private static final int MAX_REQUEST_BYTES = 15 << 20;
  private static final int RECORD_OVERHEAD_BYTES = 256;

  /** A record on its way. */
  static final class Pending {
    final OutgoingRecord record;
    final ByteString messageId;
    final Sends.Send send;
    final int size;
    long number;
    private long addedAt;

    Pending(OutgoingRecord record, ByteString messageId, Sends.Send send) {
      this.record = record;
      this.messageId = messageId;
      this.send = send;
      size = Records.sizeAlone(record);
    }

    int memoryBytes() {
      return size + RECORD_OVERHEAD_BYTES;
    }

    private boolean isDelayed() {
      return record.getDeliverAtMs() != 0;
    }

    private ByteString routingKey() {
      return record.hasKey() ? record.getKey() : messageId;
    }
  }

  /** The records of a lane whose result is not final. */
  static final class Batch {
    OutgoingBatch wire;
    private final Lane lane;
    private final Deadline overdue = Deadline.after(OVERDUE_MS, MILLISECONDS);
    private final List<Pending> records = new ArrayList<>();
    private LogClusterException lastError;
    private boolean mayBeStored;

    private Batch(Lane lane) {
      this.lane = lane;
    }
  }

  private static final class Partition {
    final int index;
    final Lane immediate = new Lane(this);
    final Lane delayed = new Lane(this);
    long memoryBytes;

    Partition(int index) {
      this.index = index;
    }
  }

  private static final class Lane {
    final Partition partition;
    final Deque<Pending> queue = new ArrayDeque<>();
    Batch batch;
    ByteString token = ByteString.EMPTY;
    int abandonedCount;
    long progressAt = System.nanoTime();

    Lane(Partition partition) {
      this.partition = partition;
    }
  }

  private final long timeoutNanos;
  private final Consumer<Pending> resolved;
  private final Map<Integer, Partition> partitions = new HashMap<>();

  /** The lanes that have records or a batch. The one that has waited longest comes first. */
  private final Set<Lane> active = new LinkedHashSet<>();

  /** The batches that must be sent again, and are not in a call. */
  private final Deque<Batch> repeats = new ArrayDeque<>();

  private TopicLayout layout;

  /** What the queued records were assigned with. It follows the layout when no batch is left. */
  private int partitionCount;

  private boolean isMisrouted;
  private int batchCount;
  private int keyless;
  private long keylessBytes;

  /**
   * @param resolved gets each record when its send has an outcome
   */
  Lanes(TopicLayout layout, long timeoutNanos, Consumer<Pending> resolved) {
    this.layout = layout;
    this.timeoutNanos = timeoutNanos;
    this.resolved = resolved;
    partitionCount = layout.getPartitionCount();
    keyless = ThreadLocalRandom.current().nextInt(partitionCount);
  }

  void setLayout(TopicLayout latest) {
    layout = latest;
    isMisrouted |= latest.getPartitionCount() != partitionCount;
    rerouteIfDue();
  }

  /** Returns why the topic cannot store this record, or null. */
  LogClusterException refusal(Pending pending) {
    var record = pending.record;
    if (pending.size > layout.getMaxBatchBytes()) {
      String sizes = pending.size + " bytes, but the limit is " + layout.getMaxBatchBytes();
      return Failure.TOO_LARGE
          .error("the record has " + sizes, null)
          .withHint("Send a smaller record, or raise the topic's max.message.bytes.");
    }
    if (layout.getRequiresKey() && !record.hasKey()) {
      return Failure.INVALID_RECORD.error("a record of a compacted topic needs a key", null);
    }
    if (record.getPartition() < 0 || record.getPartition() >= layout.getPartitionCount()) {
      return Failure.NO_PARTITION.error("there is no partition " + record.getPartition(), null);
    }
    return null;
  }

  int partitionOf(Pending pending) {
    if (pending.record.hasPartition()) {
      return pending.record.getPartition();
    }
    if (pending.routingKey() != null) {
      return KeyHash.partition(layout.getPartitioner(), pending.routingKey(), partitionCount);
    }
    if (keylessBytes + pending.size > layout.getMaxBatchBytes() || !isHealthy(keyless)) {
      moveKeyless();
    }
    return keyless;
  }

  long memoryBytes(int partition) {
    return partition(partition).memoryBytes;
  }

  void add(Pending pending, int partition) {
    pending.addedAt = System.nanoTime();
    enqueue(pending, partition);
  }

  boolean hasNew() {
    return !isMisrouted && active.size() > batchCount;
  }

  boolean hasRepeats() {
    return !repeats.isEmpty();
  }

  /** Forms a batch in each lane that has none, as far as they fit into one request. */
  List<Batch> takeNew() {
    var batches = new ArrayList<Batch>();
    int room = requestBytes();
    for (var lane : isMisrouted ? Set.<Lane>of() : active) {
      if (lane.batch == null) {
        if (batches.size() == MAX_BATCHES
            || (lane.queue.element().size > room && !batches.isEmpty())) {
          break;
        }
        lane.batch = form(lane, Math.min(room, layout.getMaxBatchBytes()));
        room -= lane.batch.wire.getRecords().getData().size();
        batches.add(lane.batch);
      }
    }
    batchCount += batches.size();
    if (keylessBytes > 0 && partition(keyless).immediate.queue.isEmpty()) {
      moveKeyless();
    }
    return batches;
  }

  List<Batch> takeRepeats() {
    var batches = new ArrayList<Batch>();
    int room = requestBytes();
    while (!repeats.isEmpty() && batches.size() < MAX_BATCHES) {
      room -= repeats.element().wire.getRecords().getData().size();
      if (room < 0 && !batches.isEmpty()) {
        break;
      }
      batches.add(repeats.remove());
    }
    return batches;
  }

  /** Returns when the first of these batches runs out of time. */
  Deadline deadline(List<Batch> batches) {
    long left = batches.stream().mapToLong(this::nanosLeft).min().orElse(0);
    return Deadline.after(left, NANOSECONDS);
  }

  void apply(Batch batch, BatchResult result) {
    switch (result.getOutcome()) {
      case BATCH_OUTCOME_STORED -> {
        advance(batch, result);
        batch.lane.progressAt = System.nanoTime();
        store(batch, result);
      }
      case BATCH_OUTCOME_FAILED -> {
        advance(batch, result);
        fail(batch, new LogClusterException(result.getError(), null));
      }
      case BATCH_OUTCOME_MISROUTED -> {
        for (int i = batch.records.size() - 1; i >= 0; i--) {
          batch.lane.queue.addFirst(batch.records.get(i));
        }
        advance(batch, result);
        isMisrouted = true;
      }
      case BATCH_OUTCOME_PENDING -> {
        var reason = result.hasError() ? new LogClusterException(result.getError(), null) : late();
        repeat(batch, reason.withDefinite(false));
      }
      default -> abandon(batch, Failure.UNKNOWN.error("the outcome is unknown", null));
    }
  }

  /** Queues a batch whose attempt has had no final result. */
  void repeat(Batch batch, LogClusterException reason) {
    batch.mayBeStored |= !reason.isDefinite();
    batch.lastError = reason;
    batch.wire = batch.wire.toBuilder().setIsRetry(true).build();
    repeats.add(batch);
  }

  void abandon(Batch batch, LogClusterException reason) {
    batch.lane.abandonedCount++;
    detach(batch);
    fail(batch, reason);
  }

  /** Fails the records whose time is up, except those in a call. */
  void expire() {
    for (int left = repeats.size(); left > 0; left--) {
      var batch = repeats.remove();
      expireQueued(batch.lane, batch.lastError);
      if (nanosLeft(batch) > 0) {
        repeats.add(batch);
      } else {
        abandon(batch, batch.lastError);
      }
    }
    for (var lane : List.copyOf(active)) {
      if (lane.batch == null) {
        expireQueued(lane, null);
        requeue(lane);
      }
    }
    rerouteIfDue();
  }

  /** Fails every record. The results of running calls must be ignored afterwards. */
  void abandonAll(LogClusterException reason) {
    repeats.clear();
    for (var lane : List.copyOf(active)) {
      var unsent = reason.withDefinite(true);
      if (lane.batch != null) {
        abandon(lane.batch, reason);
      }
      while (!lane.queue.isEmpty()) {
        resolve(lane, lane.queue.remove(), null, unsent);
      }
    }
    active.clear();
  }

  private void expireQueued(Lane lane, LogClusterException reason) {
    LogClusterException unsent = null;
    while (!lane.queue.isEmpty() && nanosLeft(lane, lane.queue.element()) <= 0) {
      unsent = unsent != null ? unsent : (reason == null ? late() : reason).withDefinite(true);
      resolve(lane, lane.queue.remove(), null, unsent);
    }
  }

  private static LogClusterException late() {
    return Failure.TIMED_OUT.error("the record was not stored in time", null);
  }

  private long nanosLeft(Batch batch) {
    return nanosLeft(batch.lane, batch.records.getLast());
  }

  private long nanosLeft(Lane lane, Pending pending) {
    long now = System.nanoTime();
    return timeoutNanos - Math.min(now - pending.addedAt, now - lane.progressAt);
  }

  private int requestBytes() {
    return Math.min(layout.getMaxRequestBytes(), MAX_REQUEST_BYTES);
  }

  private Partition partition(int index) {
    return partitions.computeIfAbsent(index, Partition::new);
  }

  private void enqueue(Pending pending, int index) {
    var partition = partition(index);
    var lane = pending.isDelayed() ? partition.delayed : partition.immediate;
    if (lane.queue.isEmpty()) {
      active.add(lane);
    }
    lane.queue.add(pending);
    partition.memoryBytes += pending.memoryBytes();
    if (!pending.record.hasPartition() && pending.routingKey() == null) {
      keylessBytes += pending.size;
    }
  }

  private boolean isHealthy(int index) {
    var batch = partition(index).immediate.batch;
    // The broker keeps a call open for seconds before it reports a batch as pending.
    return (batch == null || (batch.lastError == null && !batch.overdue.isExpired()))
        && !layout.getOfflinePartitionsList().contains(index);
  }

  private void moveKeyless() {
    keylessBytes = 0;
    for (int step = 1; step <= partitionCount; step++) {
      if (isHealthy((keyless + step) % partitionCount)) {
        keyless = (keyless + step) % partitionCount;
        return;
      }
    }
    keyless = (keyless + 1) % partitionCount;
  }

  private Batch form(Lane lane, int maxBytes) {
    var batch = new Batch(lane);
    var first = lane.queue.element();
    boolean hasIds = first.messageId != null;
    int maxCount = hasIds || first.isDelayed() ? MAX_SPECIAL_RECORDS : Integer.MAX_VALUE;
    var records = new Records.Builder(maxBytes, System.currentTimeMillis());
    var wire = OutgoingBatch.newBuilder().setPartition(lane.partition.index);
    for (var next = first; next != null; next = lane.queue.peek()) {
      if (batch.records.size() == maxCount
          || hasIds != (next.messageId != null)
          || !records.add(next.record)) {
        break;
      }
      batch.records.add(lane.queue.remove());
      if (next.isDelayed()) {
        wire.addDeliverAtMs(next.record.getDeliverAtMs());
      }
    }
    wire.setLaneToken(lane.token).setAbandonedCount(lane.abandonedCount);
    wire.setPartitionCount(partitionCount).setHasMessageIds(hasIds);
    batch.wire = wire.setRecords(records.build()).build();
    return batch;
  }

  private void advance(Batch batch, BatchResult result) {
    batch.lane.token = result.getLaneToken();
    batch.lane.abandonedCount = 0;
    detach(batch);
  }

  private void detach(Batch batch) {
    batch.lane.batch = null;
    batchCount--;
    active.remove(batch.lane);
    requeue(batch.lane);
  }

  private void requeue(Lane lane) {
    if (lane.queue.isEmpty()) {
      active.remove(lane);
    } else {
      active.add(lane);
    }
  }

  private void store(Batch batch, BatchResult result) {
    var errors = new LogClusterException[batch.records.size()];
    for (var refused : result.getFailuresList()) {
      var error = qualify(batch, new LogClusterException(refused.getError(), null));
      refused.getIndexesList().forEach(index -> errors[index] = error);
    }
    int partition = batch.lane.partition.index;
    long base = result.getBaseOffset();
    for (int i = 0; i < errors.length; i++) {
      var stored = i < result.getStoredCount() ? result.getStored(i) : null;
      var position =
          stored == null
              ? new Position(partition, base < 0 ? -1 : base + i)
              : new Position(partition, stored.getOffset(), stored.getIsDuplicate());
      resolve(batch.lane, batch.records.get(i), position, errors[i]);
    }
  }

  private void fail(Batch batch, LogClusterException reason) {
    var error = qualify(batch, reason);
    batch.records.forEach(pending -> resolve(batch.lane, pending, null, error));
  }

  private static LogClusterException qualify(Batch batch, LogClusterException error) {
    return batch.mayBeStored ? error.withDefinite(false) : error;
  }

  private void resolve(Lane lane, Pending pending, Position position, LogClusterException error) {
    lane.partition.memoryBytes -= pending.memoryBytes();
    pending.send.resolve(position, error);
    resolved.accept(pending);
  }

  /** A key's records could overtake each other if a batch with the old count were undecided. */
  private void rerouteIfDue() {
    if (!isMisrouted || batchCount > 0) {
      return;
    }
    var unsent = new ArrayList<Pending>();
    for (var lane : active) {
      unsent.addAll(lane.queue);
      lane.queue.clear();
      lane.partition.memoryBytes = 0;
    }
    active.clear();
    isMisrouted = false;
    partitionCount = layout.getPartitionCount();
    moveKeyless();
    unsent.sort(comparingLong(pending -> pending.number));
    for (var pending : unsent) {
      var refusal = refusal(pending);
      if (refusal == null) {
        enqueue(pending, partitionOf(pending));
      } else {
        pending.send.resolve(null, refusal);
        resolved.accept(pending);
      }
    }
  }
}
