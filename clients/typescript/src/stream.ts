import { type ClientDuplexStream, status, type StatusObject } from "@grpc/grpc-js";
import {
  type Acknowledgement,
  MessagingServiceService as Messaging,
  type PartitionRecords,
  type SubscribeOptions,
  type SubscribeRequest,
  type SubscribeResponse,
} from "../build/logcluster/v1/messaging.js";
import type { Record as StoredRecord } from "../build/logcluster/v1/record.js";
import { type Condition, ignore, onAbort } from "./async.js";
import type { Attempt, Channel } from "./channel.js";
import { ATTEMPT_MAX_MS, ATTEMPT_MS } from "./connection.js";
import type { LogClusterError } from "./errors.js";
import { MiB, sizeOf } from "./records.js";
import { fromStatus, fromTransport, needsNewConnection } from "./status.js";

const TICK_MS = 100;
const KEEPALIVE_MS = 1_000;
const WINDOW_BYTES = 4 * MiB;

export interface Delivery {
  readonly source: PartitionRecords;
  readonly record: StoredRecord;
}

export function acknowledgementOf({ source: { topic, partition, cursor }, record }: Delivery): Acknowledgement {
  return { topic, partition, cursor, offset: record.offset };
}

/** The latest acknowledgement of each partition. */
export class Positions extends Map<string, Acknowledgement> {
  advance(delivery: Delivery): void {
    this.set(partitionKey(delivery.source), acknowledgementOf(delivery));
  }

  covers({ source, record }: Delivery): boolean {
    return record.offset <= (this.get(partitionKey(source))?.offset ?? -1n);
  }
}

function partitionKey({ topic, partition }: { topic: string; partition: number }): string {
  return `${topic}/${partition}`;
}

/** The state of a subscription that outlives its streams. */
export interface Subscriber {
  readonly options: SubscribeOptions;
  readonly positions: Positions;
  readonly changed: Condition;
  /** Whether the application is processing records. */
  isBusy(): boolean;
}

/** One Subscribe call: its buffer, acknowledgements, recalls and liveness. */
export class Stream {
  readonly #subscriber: Subscriber;
  readonly #channel: Channel;
  readonly #call: ClientDuplexStream<SubscribeRequest, SubscribeResponse>;
  readonly #timer: NodeJS.Timeout;
  readonly #openedAt = performance.now();
  #buffer: PartitionRecords[] = [];
  /** How many records of `#buffer[0]` have been taken. */
  #taken = 0;
  #unsent = { positions: new Positions(), records: 0, bytes: 0 };
  #sentAt = performance.now();
  #tickedAt = performance.now();
  /** Counted in ticks, so that time in which this process was blocked does not count. */
  #silentMs = 0;
  #recalling = false;
  #accepted = false;
  ended = false;
  error: LogClusterError | undefined;

  static async open(subscriber: Subscriber, attempt: Attempt): Promise<Stream> {
    const stream = new Stream(subscriber, attempt);
    using _ = onAbort(attempt.signal, () => stream.cancel());
    await subscriber.changed.until(() => stream.#accepted || stream.ended);
    if (!stream.#accepted) throw stream.error ?? attempt.signal?.reason;
    return stream;
  }

  private constructor(subscriber: Subscriber, attempt: Attempt) {
    const { options, positions } = subscriber;
    this.#subscriber = subscriber;
    this.#channel = attempt.channel;
    this.#call = attempt.channel.duplex(Messaging.subscribe, attempt);
    this.#call.on("data", (response: SubscribeResponse) => this.#onResponse(response));
    this.#call.on("status", (result: StatusObject) => this.#onStatus(result));
    this.#call.on("error", ignore); // It repeats the status.
    this.#call.write({ options, acknowledgements: [...positions.values()], recalled: false });
    this.#timer = setInterval(() => this.#onTick(attempt.timeoutMs), TICK_MS);
  }

  /** Whether the event loop has had no chance to send keepalives and to receive recalls. */
  get isStarved(): boolean {
    return !this.ended && performance.now() - this.#tickedAt > 2 * TICK_MS;
  }

  /** Whether the stream has lasted so long that earlier failures no longer matter. */
  get wasStable(): boolean {
    return this.#tickedAt - this.#openedAt > ATTEMPT_MAX_MS;
  }

  peek(): Delivery | undefined {
    const [source] = this.#buffer;
    return source && { source, record: source.records[this.#taken]! };
  }

  shift(): void {
    if (++this.#taken !== this.#buffer[0]?.records.length) return;
    this.#buffer.shift();
    this.#taken = 0;
  }

  acknowledge(delivery: Delivery): void {
    this.#unsent.positions.advance(delivery);
    this.#unsent.records++;
    this.#unsent.bytes += sizeOf(delivery.record);
  }

  /** Sends what the broker may be waiting for. The timer sends the rest. */
  flushIfUrgent(): void {
    const { records, bytes } = this.#unsent;
    const isHalfFull = 2 * records >= this.#subscriber.options.maxUnacknowledged || 2 * bytes >= WINDOW_BYTES;
    if (this.#recalling && !this.#subscriber.isBusy()) {
      this.#recalling = false;
      this.#flush({ recalled: true });
    } else if (isHalfFull || (records > 0 && this.#buffer.length === 0)) {
      this.#flush();
    }
  }

  /** Commits the acknowledgements, and leaves the group. */
  async leave(timeoutMs: number): Promise<void> {
    this.#flush();
    this.#call.end();
    using _ = setTimeout(() => this.#break(status.DEADLINE_EXCEEDED, "the commit is overdue"), timeoutMs);
    await this.#subscriber.changed.until(() => this.ended);
    if (this.error) throw this.error;
  }

  cancel(error?: LogClusterError): void {
    if (this.ended) return;
    this.ended = true;
    this.error = error;
    this.#dropBuffer();
    clearInterval(this.#timer);
    this.#call.cancel();
    if (error && needsNewConnection(error)) this.#channel.retire();
    this.#subscriber.changed.notify();
  }

  #onResponse({ positions, partitions, recall }: SubscribeResponse): void {
    if (this.ended) return;
    this.#accepted = true;
    this.#silentMs = 0;
    for (const position of positions) this.#subscriber.positions.set(partitionKey(position), position);
    for (const source of partitions) if (source.records.length > 0) this.#buffer.push(source);
    if (recall) {
      this.#recalling = true;
      this.#dropBuffer();
      this.flushIfUrgent();
    }
    this.#subscriber.changed.notify();
  }

  #onStatus(result: StatusObject): void {
    if (result.code !== status.OK) this.cancel(fromStatus(result, this.#channel.address));
    else if (this.#call.writableEnded) this.cancel();
    else this.#break(status.UNAVAILABLE, "the broker has ended the stream");
  }

  #onTick(attemptMs: number): void {
    this.#tickedAt = performance.now();
    this.#silentMs += TICK_MS;
    const patienceMs = this.wasStable ? ATTEMPT_MS : Math.max(attemptMs, ATTEMPT_MS);
    if (this.#silentMs > (this.#accepted ? patienceMs : attemptMs)) {
      this.#break(status.DEADLINE_EXCEEDED, "the broker is silent");
    } else if (this.#unsent.records > 0 || this.#tickedAt - this.#sentAt >= KEEPALIVE_MS) {
      this.#flush();
    }
  }

  #flush({ recalled = false } = {}): void {
    if (this.ended || this.#call.writableEnded) return;
    this.#call.write({ options: undefined, acknowledgements: [...this.#unsent.positions.values()], recalled });
    this.#unsent = { positions: new Positions(), records: 0, bytes: 0 };
    this.#sentAt = performance.now();
  }

  #break(code: status, details: string): void {
    this.cancel(fromTransport({ code, details }, this.#channel.address));
  }

  #dropBuffer(): void {
    this.#buffer = [];
    this.#taken = 0;
  }
}
