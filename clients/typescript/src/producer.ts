import type { Abortable } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { MessagingServiceService as Messaging, type OutgoingRecord } from "../build/logcluster/v1/messaging.js";
import { Condition, handled } from "./async.js";
import type { Codec } from "./codecs.js";
import { type Connection, remainingMs, WARNING_INTERVAL_MS } from "./connection.js";
import { failure, LogClusterError, toError } from "./errors.js";
import { encode, MiB, type RecordOptions, sizeOf } from "./records.js";
import { currentSends } from "./sends.js";

/** With `delayMs`, the record enters the topic that long after the call. */
export type SendOptions = RecordOptions & { delayMs?: number | undefined };
/** The offset of a delayed record is -1. */
export type SendResult = { partition: number; offset: bigint };
type Queued = { record: OutgoingRecord; at: number; resolve(result: SendResult): void; reject(error: Error): void };

/** The objects and promises of a queued record can be much larger than its data. */
const memoryOf = (record: OutgoingRecord) => sizeOf(record) + 768 + 192 * record.headers.length;

/** Writes to one topic. Retries neither duplicate nor reorder records. Closing the client flushes it. */
export class Producer<T> {
  readonly topic: string;
  readonly #connection: Connection;
  readonly #codec: Codec<T>;
  readonly #progress = new Condition();
  /** While loops can still run, closing leaves failures to their own flushes. */
  readonly #closer = () => (this.#connection.isClosed ? this.flush() : this.#wait());
  /** Starts with the records of the call in flight. */
  readonly #queue: Queued[] = [];
  #queuedBytes = 0;
  #requestBytes = 3 * MiB;
  #completed = 0;
  #token: Buffer | undefined;
  #abandonedToken: Buffer = Buffer.alloc(0);
  /** The time of the last successful write, plus the pause that the quota requires. */
  #resumeAt = 0;
  #error: LogClusterError | undefined;
  #failures = 0;
  #reportedFailures = 0;
  #warnAt = 0;

  /** @internal */
  constructor(connection: Connection, topic: string, codec: Codec<T>) {
    this.#connection = connection;
    this.topic = topic;
    this.#codec = codec;
  }

  /**
   * Queues a copy of the record, and resolves when all in-sync replicas have it.
   *
   * Records are stored in the order of the calls. Await the send, or {@link flush}, before a subscription's loop
   * or `ack` acknowledges its input. A loop that does not await its sends must await {@link ready}.
   */
  send(value: T, options: SendOptions = {}): Promise<SendResult> {
    const result = this.#enqueue(value, options);
    return currentSends.getStore()?.track(this, result) ?? result;
  }

  #enqueue(value: T, options: SendOptions): Promise<SendResult> {
    // No flush will report this failure, so it is not marked as handled.
    if (this.#connection.isClosed) return Promise.reject(failure("ShuttingDown", "the client is closed"));
    this.#connection.closers.add(this.#closer);
    try {
      const record = encode(this.#codec, value, options);
      if (sizeOf(record) > 8 * MiB) throw failure("MessageTooLarge", "the record is larger than 8 MiB");
      this.#queuedBytes += memoryOf(record);
      // Sends in the same turn of the event loop share a call.
      if (this.#queue.length === 0) setImmediate(() => this.#drain());
      const at = performance.now();
      return handled(new Promise((resolve, reject) => this.#queue.push({ record, at, resolve, reject })));
    } catch (error) {
      return handled(Promise.reject(this.#report(toError(error))));
    }
  }

  /** Back-pressure: resolves when the unconfirmed records use less than about 32 MiB of memory. */
  ready({ signal }: Abortable = {}): Promise<void> {
    return this.#progress.until(() => this.#queuedBytes < 32 * MiB, signal);
  }

  /**
   * Waits for all earlier sends. Rejects if one has failed since the previous flush. The signal ends only the wait.
   *
   * Callers that share a producer must await their own sends, because each failure is reported once.
   * A handler's flush also reports the handler's own failures that it has not yet received.
   */
  async flush({ signal }: Abortable = {}): Promise<void> {
    // Read before the wait, so that concurrent flushes all report a failure.
    const reported = this.#reportedFailures;
    await this.#wait(signal);
    this.#reportedFailures = this.#failures;
    if (this.#queue.length === 0) this.#connection.closers.delete(this.#closer);
    const error = this.#failures > reported ? this.#error : undefined;
    currentSends.getStore()?.report(this, error);
    if (error) throw error;
  }

  #wait(signal?: AbortSignal): Promise<void> {
    const target = this.#completed + this.#queue.length;
    return this.#progress.until(() => this.#completed >= target, signal);
  }

  async #drain(): Promise<void> {
    while (this.#queue.length > 0) {
      if (this.#resumeAt > performance.now()) await sleep(remainingMs(this.#resumeAt));
      let room = this.#requestBytes;
      const batch = this.#queue.slice(0, 10_000).filter(({ record }, i) => (room -= sizeOf(record)) >= 0 || i === 0);
      const results = await this.#transmit(batch).catch((error) => Array<LogClusterError>(batch.length).fill(error));
      for (const [index, { record, resolve, reject }] of this.#queue.splice(0, results.length).entries()) {
        const result = results[index]!;
        if (result instanceof Error) reject(this.#report(result));
        else resolve(result);
        this.#queuedBytes -= memoryOf(record);
      }
      this.#completed += results.length;
      this.#progress.notify();
    }
    if (this.#failures === this.#reportedFailures) this.#connection.closers.delete(this.#closer);
  }

  /** Returns the results of the first records, usually of all. */
  async #transmit(batch: Queued[]): Promise<(SendResult | LogClusterError)[]> {
    const [topic, connection] = [this.topic, this.#connection];
    // Waiting in the queue counts only during an outage, so that a backlog shares one timeout.
    const deadline = Math.max(batch.at(-1)!.at, this.#resumeAt) + connection.timeoutMs;
    try {
      if (performance.now() >= deadline) throw failure("RequestTimedOut", `cannot send to ${topic} in time`);
      const opening = () => ({ topic, abandonedToken: this.#abandonedToken });
      this.#token ??= (await connection.call(Messaging.openProducer, opening, { deadline })).token;
    } catch (error) {
      throw toError(error, { definite: true }); // No record has been sent.
    }
    // Unless the call succeeds, its token must never be used again.
    const token = (this.#abandonedToken = this.#token);
    this.#token = undefined;
    const records = batch.map(({ record }) => record);
    const request = (isRetry: boolean) => ({ topic, token, records, isRetry, timeoutMs: remainingMs(deadline) });
    const { offsets, partitions, failures, ...next } = await connection.call(Messaging.send, request, { deadline });
    const errors = new Map(failures.flatMap((each) => each.indexes.map((i) => [i, new LogClusterError(each.error)])));
    this.#token = next.token;
    this.#requestBytes = next.maxBytes || this.#requestBytes;
    if (offsets.length > errors.size || next.throttleMs > 0) this.#resumeAt = performance.now() + next.throttleMs;
    return offsets.map((offset, index) => errors.get(index) ?? { partition: partitions[index]!, offset });
  }

  /** Keeps a failure for the next flush, and warns, because the application may neither await nor flush. */
  #report(error: LogClusterError): LogClusterError {
    // An unknown outcome matters more to the caller than a refusal.
    if (this.#failures++ === this.#reportedFailures || !error.definite) this.#error = error;
    if (performance.now() >= this.#warnAt) {
      this.#warnAt = performance.now() + WARNING_INTERVAL_MS;
      this.#connection.warn(`a send to ${this.topic} has failed`, error);
    }
    return error;
  }
}
