import type * as wire from "../build/logcluster/v1/messaging.js";
import { Queue } from "./collections.js";
import { failure, type LogClusterError, oldBroker } from "./errors.js";
import { type KeyHash, PARTITIONERS } from "./partitioners.js";
import { FRAMING_BYTES_MAX, RecordReader, RecordWriter, sizeAlone } from "./record-format.js";
import { type Draft, MiB } from "./records.js";
import type { Send } from "./send.js";

/** The memory of a record's objects, which can be more than that of its data. */
export const SEND_BYTES = 192;
/** The limits of a batch whose records are delayed or have message IDs. */
const SPECIAL_RECORDS_MAX = 1_000;
const SPECIAL_HEADERS_MAX = 16_000;
/** The broker can hold a call for seconds before it says that a partition is unavailable. */
const STALLED_MS = 500;

export type Unsent = { send: Send; record: Draft };

/** Consecutive records of a lane. */
export class Batch {
  readonly sends: Send[] = [];
  readonly deliverAt: number[] = [];
  readonly openedAt = performance.now();
  /** When it stopped taking records. */
  sealedAt: number | undefined;
  /** `unconfirmed`: it has been sent, and has no final result. */
  state: "new" | "flying" | "unconfirmed" = "new";
  mayBeStored = false;
  /** What it is waiting for. */
  obstacle: LogClusterError | undefined;
  memory = 0;
  readonly #writer: RecordWriter;
  readonly #baseTimestamp: number;
  #maxTimestamp = 0;
  #hasTimestamps = false;
  #headerCount = 0;
  readonly #hasMessageIds: boolean;

  constructor(
    readonly lane: Lane,
    first: Draft,
    capacity: number,
  ) {
    this.#writer = new RecordWriter(capacity);
    this.#baseTimestamp = first.timestamp ?? Date.now();
    this.#hasMessageIds = !!first.messageId;
  }

  get size(): number {
    return this.#writer.length;
  }

  accepts(record: Draft, size: number, bytesMax: number): boolean {
    if (this.sealedAt !== undefined || this.size + size + FRAMING_BYTES_MAX > bytesMax) return false;
    if (this.#hasMessageIds !== !!record.messageId) return false;
    if (!record.messageId && !record.deliverAt) return true;
    return this.sends.length < SPECIAL_RECORDS_MAX && this.#headerCount + record.headers.length <= SPECIAL_HEADERS_MAX;
  }

  add(send: Send, record: Draft, size: number): void {
    const timestamp = record.timestamp ?? (this.#hasTimestamps ? Date.now() : this.#baseTimestamp);
    this.#hasTimestamps ||= record.timestamp !== undefined;
    this.#maxTimestamp = Math.max(this.#maxTimestamp, timestamp);
    this.#headerCount += record.headers.length;
    this.#writer.write(record, size, this.sends.length, timestamp - this.#baseTimestamp);
    this.sends.push(send);
    if (record.deliverAt) this.deliverAt.push(record.deliverAt);
    send.chosenPartition = record.partition;
    send.chosenTimestamp = record.timestamp;
  }

  seal(): void {
    this.sealedAt ??= performance.now();
  }

  toWire(partitionCount: number): wire.OutgoingBatch {
    const { partition, token: laneToken, abandonedCount } = this.lane;
    const records = {
      data: this.#writer.data,
      count: this.sends.length,
      baseTimestampMs: this.#hasTimestamps ? BigInt(this.#baseTimestamp) : undefined,
      maxTimestampMs: this.#hasTimestamps ? BigInt(this.#maxTimestamp) : 0n,
      baseOffset: 0n,
      isAppendTime: false,
    };
    const identity = { partition, laneToken, abandonedCount, isRetry: this.state !== "new", partitionCount };
    return { ...identity, records, deliverAtMs: this.deliverAt.map(BigInt), hasMessageIds: this.#hasMessageIds };
  }

  unpack(): Unsent[] {
    const reader = new RecordReader(this.#writer.data);
    return this.sends.map((send, index) => {
      reader.next();
      const content = new RecordReader(reader.data, reader.contentAt).content();
      const messageId = this.#hasMessageIds ? content.headers.at(-1)![1]! : undefined;
      const { chosenPartition: partition, chosenTimestamp: timestamp } = send;
      return { send, record: { ...content, partition, timestamp, messageId, deliverAt: this.deliverAt[index] ?? 0 } };
    });
  }
}

/** The delayed records of a partition, or all its others. Only the first batch can have been sent. */
export class Lane {
  readonly batches = new Queue<Batch>();
  token: Buffer = Buffer.alloc(0);
  abandonedCount = 0;
  progressAt = 0;
  memory = 0;
  /** The size of the previous batch, which the next one probably reaches too. */
  usualSize = 0;

  constructor(readonly partition: number) {}
}

/** Assigns a producer's records to partitions, and keeps them in batches. */
export class Lanes {
  /** The lanes that have batches. The one that has waited longest for its turn is first. */
  readonly active = new Set<Lane>();
  memory = 0;
  #layout!: wire.TopicLayout;
  #hash!: KeyHash;
  #batchBytes = 0;
  /** Two for each partition. */
  readonly #lanes = new Map<number, Lane>();
  /** The batch that records without a key are filling. */
  #keyless: Batch | undefined;
  #keylessTurn = Math.floor(Math.random() * 2 ** 30);

  constructor(layout: wire.TopicLayout) {
    this.layout = layout;
  }

  get layout(): wire.TopicLayout {
    return this.#layout;
  }

  /** The partition count may change only while there are no batches. */
  set layout(layout: wire.TopicLayout) {
    this.#layout = layout;
    this.#hash = PARTITIONERS.get(layout.partitioner)!;
    this.#batchBytes = Math.min(layout.maxBatchBytes, layout.maxRequestBytes, MiB);
  }

  /** Says why the layout does not allow a record. */
  refusal({ key, partition = 0 }: Draft, size: number): LogClusterError | undefined {
    const { maxBatchBytes, requiresKey, partitionCount } = this.#layout;
    if (size + FRAMING_BYTES_MAX > maxBatchBytes && sizeAlone(size) > maxBatchBytes) {
      const message = `the record needs ${sizeAlone(size)} bytes, but the topic allows ${maxBatchBytes}`;
      return failure("MessageTooLarge", message, { hint: "Send less, or raise the topic's `max.message.bytes`." });
    }
    if (requiresKey && !key) return failure("InvalidRecord", "a record for a compacted topic must have a key");
    if (partition < partitionCount) return undefined;
    return failure("UnknownTopicOrPartition", `the topic has only the partitions 0 to ${partitionCount - 1}`);
  }

  /** Returns `undefined` if any partition will do. */
  partitionOf(partition: number | undefined, key: Uint8Array | null | undefined): number | undefined {
    return partition ?? (key ? this.#hash(key) % this.#layout.partitionCount : undefined);
  }

  memoryOf(partition: number): number {
    return (this.#lanes.get(2 * partition)?.memory ?? 0) + (this.#lanes.get(2 * partition + 1)?.memory ?? 0);
  }

  add(send: Send, record: Draft, size: number): void {
    const partition = this.partitionOf(record.partition, record.key ?? record.messageId);
    const batch = partition === undefined ? this.#keylessBatch(record, size) : this.#batch(partition, record, size);
    batch.add(send, record, size);
    this.#count(batch, size + SEND_BYTES);
  }

  removeFirst(lane: Lane): Batch {
    const batch = lane.batches.shift()!;
    batch.seal();
    lane.usualSize = batch.size;
    this.#count(batch, -batch.memory);
    if (lane.batches.length === 0) this.active.delete(lane);
    if (batch === this.#keyless) this.#keyless = undefined;
    return batch;
  }

  removeAll(): Batch[] {
    const batches = [];
    for (const lane of this.active) while (lane.batches.length > 0) batches.push(this.removeFirst(lane));
    return batches;
  }

  /** Chooses the batches for a call. */
  choose(state: Batch["state"]): Batch[] {
    const chosen = [];
    let room = Math.min(this.#layout.maxRequestBytes, 8 * MiB);
    for (const lane of this.active) {
      const batch = lane.batches.first!;
      if (batch.state !== state) continue;
      room -= batch.size + 8 * batch.deliverAt.length;
      if (chosen.length === 1_000 || (room < 0 && chosen.length > 0)) break;
      chosen.push(batch);
    }
    for (const { lane } of chosen) {
      this.active.delete(lane);
      this.active.add(lane);
    }
    return chosen;
  }

  #count(batch: Batch, bytes: number): void {
    batch.memory += bytes;
    batch.lane.memory += bytes;
    this.memory += bytes;
  }

  #batch(partition: number, record: Draft, size: number): Batch {
    const index = 2 * partition + (record.deliverAt ? 1 : 0);
    let lane = this.#lanes.get(index);
    if (!lane) this.#lanes.set(index, (lane = new Lane(partition)));
    const last = lane.batches.last;
    if (last?.accepts(record, size, this.#batchBytes)) return last;
    last?.seal();
    const batch = new Batch(lane, record, Math.max(size + FRAMING_BYTES_MAX, last?.size ?? lane.usualSize));
    lane.batches.push(batch);
    this.active.add(lane);
    return batch;
  }

  #keylessBatch(record: Draft, size: number): Batch {
    const current = this.#keyless;
    if (current && current.sealedAt === undefined && current.size + size + FRAMING_BYTES_MAX <= this.#batchBytes) {
      const isSameLane = current.deliverAt.length > 0 === record.deliverAt > 0;
      if (!isSameLane) return this.#batch(current.lane.partition, record, size);
      if (current.accepts(record, size, this.#batchBytes)) return current;
    }
    return (this.#keyless = this.#batch(this.#nextAvailablePartition(), record, size));
  }

  #nextAvailablePartition(): number {
    const { partitionCount, offlinePartitions } = this.#layout;
    const avoided = new Set(offlinePartitions);
    const stalledBefore = performance.now() - STALLED_MS;
    for (const { partition, batches } of this.active) {
      const { obstacle, sealedAt = Infinity, state } = batches.first!;
      if (obstacle || (state === "flying" && sealedAt < stalledBefore)) avoided.add(partition);
    }
    let partition;
    do partition = this.#keylessTurn++ % partitionCount;
    while (avoided.has(partition) && avoided.size < partitionCount);
    return partition;
  }
}

export function checkedLayout(layout: wire.TopicLayout | undefined): wire.TopicLayout {
  if (!layout?.partitionCount) throw oldBroker("the broker does not accept encoded batches");
  if (PARTITIONERS.has(layout.partitioner)) return layout;
  throw failure("UnsupportedVersion", `this library does not know the partitioner "${layout.partitioner}"`);
}
