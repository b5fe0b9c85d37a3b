import type { Abortable } from "node:events";
import { abortable, Condition, Pacer } from "./async.js";
import type { Codec } from "./codecs.js";
import { Barrier } from "./collections.js";
import { closed, type Connection, type Part, WARNING_INTERVAL_MS } from "./connection.js";
import { type LogClusterError, toError } from "./errors.js";
import { callingHandler, type Input } from "./outputs.js";
import { draft, MiB, type RecordOptions, type SendOptions, toBytes } from "./records.js";
import { type Report, Send, type SendResult } from "./send.js";
import { Sender } from "./sender.js";
import { type Fallible, WatchedPromise } from "./watched.js";

const BUFFER_BYTES = 32 * MiB;
const READY = Promise.resolve();

export type ReadyOptions = Abortable & Pick<RecordOptions, "key" | "partition">;

/** Writes to one topic. Retries neither duplicate nor reorder records. Closing the client flushes it. */
export class Producer<T> {
  readonly topic: string;
  readonly #connection: Connection;
  readonly #codec: Codec<T>;
  readonly #sender: Sender;
  readonly #sends = new Barrier();
  readonly #progress = new Condition();
  readonly #pacer = new Pacer();
  #count = 0;
  #report: Report = { count: 0 };
  #warnAt = 0;

  readonly #part: Part = {
    // While loops can still run, closing leaves failures to their own flushes.
    close: () => (this.#connection.isClosed ? this.#flush(undefined) : this.#sends.passed()),
    abandon: (reason) => {
      const { pending } = this.#sends;
      this.#sender.abandon(reason);
      return pending > 0 ? `${pending} records for ${this.topic}` : undefined;
    },
  };

  /** @internal */
  constructor(connection: Connection, topic: string, codec: Codec<T>) {
    this.#connection = connection;
    this.topic = topic;
    this.#codec = codec;
    this.#sender = new Sender(connection, topic, {
      onEnd: (send) => this.#onEnd(send),
      onProgress: this.#progress.notify,
    });
  }

  /**
   * Queues a copy of the record, and resolves when all in-sync replicas have it.
   *
   * Records are stored in the order of the calls. The acknowledgement of an input waits for the send, and fails with
   * it unless you await the result and read the error.
   * A loop that does not await its sends must await {@link ready}.
   */
  send(value: T, options: SendOptions = {}): Promise<SendResult> {
    const connection = this.#connection;
    if (this.#sends.pending === 0) connection.parts.add(this.#part);
    const send = new Send(this, this.#count++, this.#sends.begin(), connection.outputs.begin());
    try {
      connection.checkOpen();
      this.#sender.add(send, draft(this.#codec, value, options, connection.options.propagator));
    } catch (error) {
      // The caller gets the time to await the result, before it can fail the input of another.
      setImmediate(() => {
        send.fail(toError(error));
        this.#onEnd(send);
      });
      // No flush will report this failure, so it must not go unnoticed.
      if (connection.isClosed) return Promise.reject(closed());
    }
    return send;
  }

  /**
   * Back-pressure: resolves when the unconfirmed records use less than about 32 MiB of memory.
   *
   * With the `key` or `partition` of the next record, it waits while that partition holds as much as is still free.
   * An offline partition then leaves room for the others.
   */
  ready({ signal, key, partition }: ReadyOptions = {}): Promise<void> {
    const sender = this.#sender;
    const hasRoom = () => {
      const free = BUFFER_BYTES - sender.memory;
      if (free > BUFFER_BYTES / 2) return true;
      const chosen = sender.lanes?.partitionOf(partition, toBytes(key ?? null));
      return free > (chosen === undefined ? 0 : sender.lanes!.memoryOf(chosen));
    };
    return hasRoom() ? (this.#pacer.pause() ?? READY) : this.#progress.until(hasRoom, signal);
  }

  /**
   * Waits for all earlier sends. Rejects if one has failed since the previous flush. The signal ends only the wait.
   *
   * In a handler, it reports only the handler's own failures, and the handler can take them as from a send.
   */
  flush({ signal }: Abortable = {}): Promise<void> {
    const handler = callingHandler();
    return handler ? this.#flushFor(handler, signal) : this.#flush(signal);
  }

  async #flush(signal: AbortSignal | undefined): Promise<void> {
    // Read before the wait, so that concurrent flushes all report a failure.
    const earlier = this.#report;
    await abortable(this.#sends.passed(), signal);
    const report = earlier.count > 0 ? earlier : this.#report;
    if (report.count > 0 && report === this.#report) this.#report = { count: 0 };
    this.#leaveIfIdle();
    if (report.count > 0) throw report.error;
  }

  #flushFor(handler: Input, signal: AbortSignal | undefined): Promise<void> {
    const reported: Send[] = [];
    const result = {
      error: undefined as LogClusterError | undefined,
      take: () => reported.forEach((send) => send.take()),
    } satisfies Fallible;
    const flushed = abortable(this.#sends.passed(), signal).then(() => {
      for (const send of handler.failures ?? []) {
        if (!(send instanceof Send) || send.producer !== this || !send.report) continue;
        result.error = graver(result.error, send.error!);
        if (!handler.isRunning) continue;
        reported.push(send);
        // Flushes elsewhere that have begun to report it still do so.
        if (send.report === this.#report) send.report.count--;
        send.report = undefined;
      }
      this.#leaveIfIdle();
      if (result.error) throw result.error;
    });
    return new WatchedPromise(flushed, result);
  }

  #onEnd(send: Send): void {
    if (send.error) this.#noteFailure(send, send.error);
    this.#connection.outputs.end(send.ticket, send);
    this.#sends.end(send.cohort);
    this.#leaveIfIdle();
  }

  /** Keeps a failure for the next flush, and warns, because the application may neither await nor flush. */
  #noteFailure(send: Send, error: LogClusterError): void {
    const report = (send.report = this.#report);
    report.error = report.count++ === 0 ? error : graver(report.error, error);
    if (performance.now() < this.#warnAt) return;
    this.#warnAt = performance.now() + WARNING_INTERVAL_MS;
    this.#connection.warn(`a send to ${this.topic} has failed`, error);
  }

  #leaveIfIdle(): void {
    if (this.#sends.pending === 0 && this.#report.count === 0) this.#connection.parts.delete(this.#part);
  }
}

/** An unknown outcome matters more to the caller than a refusal. */
const graver = (first: LogClusterError | undefined, second: LogClusterError) =>
  first && (!first.definite || second.definite) ? first : second;
