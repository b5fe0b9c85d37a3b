// The records that a subscriber holds, and what it can acknowledge. No I/O.
import type * as wire from "../build/logcluster/v1/messaging.js";
import { Queue } from "./collections.js";
import { oldBroker } from "./errors.js";
import { RecordReader } from "./record-format.js";

/**
 * - `waiting`: not handed out
 * - `open`: the application has it
 * - `finishing`: acknowledged by the application, but its sends are not stored yet
 * - `failed`: one of these sends has failed, and the application has not been told
 * - `dropped`: final. A redelivery becomes a new entry.
 */
export type State = "waiting" | "open" | "finishing" | "done" | "failed" | "dropped";

/** One delivered record, whose content is still encoded. */
export class Entry {
  state: State = "waiting";
  /** How often its handler has failed. */
  failures = 0;
  readonly data: Buffer;
  readonly contentAt: number;
  readonly size: number;

  constructor(
    readonly track: Track,
    readonly offset: number,
    readonly timestamp: number,
    /** The order of arrival. */
    readonly sequence: number,
    /** Of its latest delivery. */
    public cursor: Buffer,
    reader: RecordReader,
  ) {
    this.data = reader.data;
    this.contentAt = reader.contentAt;
    this.size = reader.size;
  }

  /** Whether the broker counts it as delivered, and so does not send it again. */
  get isDelivered(): boolean {
    return this.state !== "dropped" && this.offset <= this.track.deliveredOffset;
  }

  toAcknowledgement(): wire.Acknowledgement {
    const { topic, partition } = this.track;
    return { topic, partition, cursor: this.cursor, offset: BigInt(this.offset), passId: "" };
  }
}

/** One pass over a partition. */
export class Track {
  /** The unacknowledged records up to `deliveredOffset`. */
  delivered = new Queue<Entry>();
  /** Those after it, from before the broker went back. It will probably deliver them again. */
  earlier = new Queue<Entry>();
  deliveredOffset = -1;
  /** The latest acknowledgement. */
  offset = -1;
  cursor: Buffer | undefined;

  constructor(
    readonly topic: string,
    readonly partition: number,
    readonly passId: string,
  ) {}

  get entries(): Entry[] {
    return [...this.unacknowledged()];
  }

  *unacknowledged(): Iterable<Entry> {
    yield* this.delivered;
    yield* this.earlier;
  }

  /** The broker will deliver the unacknowledged records again. */
  goBack(): void {
    const entries = this.entries;
    for (const entry of entries) if (entry.state === "waiting") entry.state = "dropped";
    // Dropped entries are kept only as gaps, and for their count of failures.
    const end = entries.findLastIndex(({ state, failures }) => state !== "dropped" || failures > 0);
    this.earlier = new Queue(entries.slice(0, end + 1));
    this.delivered = new Queue();
    this.deliveredOffset = -1;
  }
}

export class Window {
  /** The waiting records that no reader has taken over, in the order of their arrival. */
  queue = new Queue<Entry>();
  /** Changes whenever `queue` is rebuilt with all waiting records. */
  version = 0;
  waitingBytes = 0;
  /** What the unsent acknowledgements would free in the broker. */
  unsentBytes = 0;
  unsentCount = 0;
  readonly #tracks = new Map<string, Track>();
  readonly #unsent = new Set<Track>();
  #sequence = 0;

  get hasUnsent(): boolean {
    return this.#unsent.size > 0;
  }

  /** Whether the application is working on a record. */
  get isHeld(): boolean {
    return [...this.#tracks.values()].some((track) => track.entries.some(({ state }) => state === "open"));
  }

  /** Whether all that the broker counts as delivered is acknowledged or given up. */
  get isSettled(): boolean {
    for (const track of this.#tracks.values()) {
      for (const { state } of track.delivered) {
        if (state === "waiting" || state === "open" || state === "finishing") return false;
      }
    }
    return true;
  }

  /** Returns the new acknowledgements or, for a new stream, the latest of each partition. */
  takeAcknowledgements(all: boolean): wire.Acknowledgement[] {
    const tracks = [...(all ? this.#tracks.values() : this.#unsent)];
    this.#unsent.clear();
    this.unsentBytes = this.unsentCount = 0;
    return tracks.flatMap(({ topic, partition, cursor, offset }) =>
      cursor ? [{ topic, partition, cursor, offset: BigInt(offset), passId: "" }] : [],
    );
  }

  place(positions: wire.Acknowledgement[]): void {
    for (const position of positions) {
      const track = this.#track(position);
      const offset = Number(position.offset);
      track.goBack();
      while (track.earlier.first && track.earlier.first.offset <= offset) track.earlier.shift()!.state = "dropped";
      if (track.cursor && offset < track.offset) this.#unsent.add(track);
      else Object.assign(track, { offset, cursor: position.cursor });
      this.#advance(track);
    }
    if (positions.length > 0) this.requeue();
  }

  deliver(source: wire.PartitionRecords): void {
    if (source.records.length > 0) throw oldBroker("the broker does not deliver encoded batches");
    const track = this.#track(source);
    const firstOffset = Number(source.firstOffset);
    for (const batch of source.batches) {
      const baseOffset = Number(batch.baseOffset);
      const baseTimestamp = Number(batch.baseTimestampMs ?? -1);
      for (const reader = new RecordReader(batch.data); reader.next();) {
        const offset = baseOffset + reader.offsetDelta;
        if (offset < firstOffset || offset <= track.deliveredOffset) continue;
        const timestamp = batch.isAppendTime ? baseTimestamp : baseTimestamp + reader.timestampDelta;
        this.#add(new Entry(track, offset, timestamp, this.#sequence++, source.cursor, reader));
      }
    }
    this.#advance(track);
  }

  open(entry: Entry): void {
    entry.state = "open";
    this.waitingBytes -= entry.size;
  }

  finish(entry: Entry): void {
    entry.state = "done";
    this.#advance(entry.track);
  }

  /** The broker will deliver all unacknowledged records again. */
  goBack(): void {
    for (const track of this.#tracks.values()) track.goBack();
    this.requeue();
  }

  /** Drops the waiting records, except those that keep started ones from being acknowledged, if `keepGaps`. */
  dropWaiting(keepGaps: boolean): void {
    for (const track of this.#tracks.values()) {
      const entries = [...track.delivered];
      const blocked = entries.findIndex(({ state }) => state === "dropped" || state === "failed");
      const useful = keepGaps ? entries.slice(0, blocked < 0 ? undefined : blocked) : [];
      const lastStarted = useful.findLastIndex(({ state }) => state !== "waiting");
      for (const entry of entries.slice(lastStarted + 1)) if (entry.state === "waiting") entry.state = "dropped";
    }
    this.requeue();
  }

  /** Drops each failed record, and what was finished after it. Returns the partitions. */
  dropFromFailures(): Set<Track> {
    const tracks = new Set<Track>();
    for (const track of this.#tracks.values()) {
      for (const entry of track.entries) {
        if (entry.state === "failed") tracks.add(track);
        if (tracks.has(track) && entry.state !== "open") entry.state = "dropped";
      }
    }
    return tracks;
  }

  requeue(): void {
    const delivered = [...this.#tracks.values()].flatMap((track) => [...track.delivered]);
    const waiting = delivered.filter(({ state }) => state === "waiting");
    this.queue = new Queue(waiting.sort((a, b) => a.sequence - b.sequence));
    this.waitingBytes = waiting.reduce((sum, { size }) => sum + size, 0);
    this.version++;
  }

  #track({ topic, partition, passId }: Pick<Track, "topic" | "partition" | "passId">): Track {
    if (!passId) throw oldBroker("the broker does not identify its deliveries");
    const key = `${topic}/${partition}`;
    const known = this.#tracks.get(key);
    if (known?.passId === passId) return known;
    const track = new Track(topic, partition, passId);
    this.#tracks.set(key, track);
    if (known) {
      for (const entry of known.entries) entry.state = "dropped";
      this.#unsent.delete(known);
      this.requeue();
    }
    return track;
  }

  #add(entry: Entry): void {
    const { track, offset, cursor } = entry;
    track.deliveredOffset = offset;
    if (offset <= track.offset) {
      // The acknowledgement has crossed this delivery, or was sent when the partition was not ours.
      if (offset === track.offset) track.cursor = cursor;
      return void this.#unsent.add(track);
    }
    while (track.earlier.length > 0 && track.earlier.first!.offset <= offset) {
      // One with a lower offset has been deleted meanwhile.
      const known = track.earlier.shift()!;
      if (known.state === "dropped") {
        if (known.offset === offset) entry.failures = known.failures;
        continue;
      }
      known.cursor = cursor;
      track.delivered.push(known);
      if (known.offset === offset) return;
    }
    track.delivered.push(entry);
    this.queue.push(entry);
    this.waitingBytes += entry.size;
  }

  /** Acknowledges the contiguous prefix. */
  #advance(track: Track): void {
    for (;;) {
      const entries = track.delivered.length > 0 ? track.delivered : track.earlier;
      if (entries.first?.state !== "done") return;
      const { offset, cursor, size } = entries.shift()!;
      track.offset = offset;
      track.cursor = cursor;
      this.unsentBytes += size;
      this.unsentCount++;
      this.#unsent.add(track);
    }
  }
}
