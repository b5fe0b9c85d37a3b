import type { Abortable } from "node:events";
import {
  MessagingServiceService as Messaging,
  type OutgoingRecord,
  type SendResponse,
} from "../build/logcluster/v1/messaging.js";
import { abortable, Condition, Deferred, handled, ignore, sleep } from "./async.js";
import type { Codec } from "./codecs.js";
import { type Connection, remainingMs, WARNING_INTERVAL_MS } from "./connection.js";
import { amended, closed, failure, type LogClusterError, toError } from "./errors.js";
import { encode, MiB, type RecordOptions, sizeOf } from "./records.js";
import { fromDetail } from "./status.js";

const BUFFER_BYTES = 32 * MiB;
const REQUEST_BYTES = 3 * MiB;
const REQUEST_RECORDS = 10_000;

export interface SendOptions extends RecordOptions {
  /** The record enters the topic this long after the call. */
  delayMs?: number | undefined;
  /** Ends the wait. A record that is already queued is still sent. */
  signal?: AbortSignal | undefined;
}

export interface SendResult {
  readonly partition: number;
  /** -1 for a delayed record. */
  readonly offset: bigint;
}

interface Queued {
  readonly record: OutgoingRecord;
  readonly size: number;
  readonly queuedAt: number;
  readonly result: Deferred<SendResult>;
}

interface Failures {
  count: number;
  error?: LogClusterError;
}

/** Writes to one topic. Retries neither duplicate nor reorder records. */
export class Producer<T> implements AsyncDisposable {
  readonly topic: string;
  readonly #connection: Connection;
  readonly #codec: Codec<T>;
  /** The producers that the client has to flush. Idle ones are absent, so that they can be collected. */
  readonly #unflushed: Set<AsyncDisposable>;
  readonly #progress = new Condition();
  /** Starts with the records of the call in flight. */
  readonly #queue: Queued[] = [];
  #queuedBytes = 0;
  #requestBytes = REQUEST_BYTES;
  #completed = 0;
  #token: Buffer = Buffer.alloc(0);
  #tokenIsUsable = false;
  /** The time of the last successful write, plus the pause that the quota requires. */
  #resumeAt = 0;
  #unreported: Failures = { count: 0 };
  /** Each running flush keeps its own account, so that one cannot hide a failure from another. */
  readonly #flushes = new Set<Failures>();
  #quietUntil = 0;
  #closing: Promise<void> | undefined;

  /** @internal */
  constructor(connection: Connection, unflushed: Set<AsyncDisposable>, topic: string, codec: Codec<T>) {
    this.topic = topic;
    this.#connection = connection;
    this.#unflushed = unflushed;
    this.#codec = codec;
  }

  /**
   * Queues a copy of the record, and resolves when all in-sync replicas have it.
   *
   * Records are stored in the order of the calls. Awaiting is optional, because {@link flush} and
   * {@link close} also report failures. A loop that does not await its sends must await {@link ready}.
   */
  send(value: T, options: SendOptions = {}): Promise<SendResult> {
    const { signal } = options;
    // No flush will report these two failures, so they are not marked as handled.
    if (this.#closing || !this.#connection.isOpen) return Promise.reject(closed("producer"));
    if (signal?.aborted) return Promise.reject(signal.reason);
    const result = new Deferred<SendResult>();
    this.#unflushed.add(this);
    try {
      const record = encode(this.#codec, value, options);
      const size = sizeOf(record);
      this.#queuedBytes += size;
      this.#queue.push({ record, size, queuedAt: performance.now(), result });
      // Sends in the same turn of the event loop share a call.
      if (this.#queue.length === 1) setImmediate(() => this.#drain());
    } catch (error) {
      this.#fail(result, toError(error));
    }
    return handled(signal ? abortable(result.promise, signal) : result.promise);
  }

  /** Back-pressure: resolves when less than 32 MiB are unconfirmed. */
  ready({ signal }: Abortable = {}): Promise<void> {
    return this.#progress.until(() => this.#queuedBytes < BUFFER_BYTES, signal);
  }

  /** Waits for all earlier sends. Rejects if a send has failed since the previous flush. */
  async flush({ signal }: Abortable = {}): Promise<void> {
    const target = this.#completed + this.#queue.length;
    const report = { ...this.#unreported };
    this.#flushes.add(report);
    try {
      await this.#progress.until(() => this.#completed >= target, signal);
    } finally {
      this.#flushes.delete(report);
    }
    this.#unreported = { count: 0 };
    this.#leaveIfIdle();
    const { error, count } = report;
    if (error) throw count === 1 ? error : amended(error, { message: `${count} sends have failed: ${error.message}` });
  }

  /** Refuses further sends, and flushes. */
  close(): Promise<void> {
    if (this.#closing) return this.#closing.catch(ignore);
    return (this.#closing = this.flush());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #drain(): Promise<void> {
    while (this.#queue.length > 0) {
      if (this.#resumeAt > performance.now()) await sleep(remainingMs(this.#resumeAt));
      const batch = this.#nextBatch();
      try {
        this.#confirm(await this.#transmit(batch));
      } catch (error) {
        for (const { result } of this.#dequeue(batch.length)) this.#fail(result, toError(error));
      }
      this.#progress.notify();
    }
    this.#leaveIfIdle();
  }

  #nextBatch(): Queued[] {
    let bytes = 0;
    const end = this.#queue.findIndex(
      ({ size }, index) => (bytes += size) > this.#requestBytes || index === REQUEST_RECORDS,
    );
    return this.#queue.slice(0, end < 0 ? undefined : Math.max(1, end));
  }

  async #transmit(batch: Queued[]): Promise<SendResponse> {
    const { topic } = this;
    // Waiting in the queue counts only during an outage, so that a backlog shares one timeout.
    const deadline = Math.max(batch.at(-1)!.queuedAt, this.#resumeAt) + this.#connection.timeoutMs;
    if (performance.now() >= deadline) {
      throw failure("RequestTimedOut", `the record could not be sent to ${topic} in time`, { definite: true });
    }
    if (!this.#tokenIsUsable) await this.#open(deadline);
    this.#tokenIsUsable = false;
    const records = batch.map(({ record }) => record);
    const response = await this.#connection.call(
      Messaging.send,
      ({ isRetry }) => ({ topic, token: this.#token, records, isRetry, timeoutMs: remainingMs(deadline) }),
      { deadline },
    );
    this.#token = response.token;
    this.#tokenIsUsable = true;
    return response;
  }

  async #open(deadline: number): Promise<void> {
    const request = { topic: this.topic, abandonedToken: this.#token };
    try {
      this.#token = (await this.#connection.call(Messaging.openProducer, () => request, { deadline })).token;
    } catch (error) {
      throw amended(toError(error), { definite: true }); // No record has been sent.
    }
  }

  #confirm({ partitions, offsets, failures, throttleMs, maxBytes }: SendResponse): void {
    this.#requestBytes = maxBytes || REQUEST_BYTES;
    const errors = new Map<number, LogClusterError>();
    for (const { indexes, error: detail } of failures) {
      const error = fromDetail(detail);
      for (const index of indexes) errors.set(index, error);
    }
    for (const [index, { result }] of this.#dequeue(offsets.length).entries()) {
      const error = errors.get(index);
      if (error) this.#fail(result, error);
      else result.resolve({ partition: partitions[index]!, offset: offsets[index]! });
    }
    if (offsets.length > errors.size || throttleMs > 0) this.#resumeAt = performance.now() + throttleMs;
  }

  #dequeue(count: number): Queued[] {
    const entries = this.#queue.splice(0, count);
    for (const { size } of entries) this.#queuedBytes -= size;
    this.#completed += entries.length;
    return entries;
  }

  #fail(result: Deferred<SendResult>, error: LogClusterError): void {
    result.reject(error);
    // The application may never await the send, nor flush.
    if (performance.now() >= this.#quietUntil) {
      this.#quietUntil = performance.now() + WARNING_INTERVAL_MS;
      this.#connection.warn(`a send to ${this.topic} has failed`, error);
    }
    for (const report of [this.#unreported, ...this.#flushes]) {
      // An unknown outcome matters more to the caller than a refusal.
      if (!report.error || (report.error.definite && !error.definite)) report.error = error;
      report.count++;
    }
  }

  #leaveIfIdle(): void {
    if (this.#queue.length === 0 && !this.#unreported.error) this.#unflushed.delete(this);
  }
}
