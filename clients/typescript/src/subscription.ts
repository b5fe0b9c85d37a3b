import { randomUUID } from "node:crypto";
import type { Abortable } from "node:events";
import { setImmediate, setTimeout as sleep } from "node:timers/promises";
import type * as wire from "../build/logcluster/v1/messaging.js";
import { abortable, ignore, onAbort } from "./async.js";
import type { Codec } from "./codecs.js";
import type { Attempt, Connection } from "./connection.js";
import { checkOptions, describe, failure, int64, integer, shouldRetry, toError } from "./errors.js";
import { decode, type Message } from "./records.js";
import { STABLE_RESPONSES, Stream, TICK_MS } from "./stream.js";
import { type Output, transact } from "./transactions.js";

/** How long closing the client waits for a loop, which may itself be waiting for that. */
const LOOP_GRACE_MS = 5_000;

/** `signal` ends the iteration without an error, after the current record, which it leaves unacknowledged. */
export interface SubscribeOptions extends Abortable {
  /** Members of a group share the partitions. Without a group, nothing is committed. */
  group?: string | undefined;
  /** Where a partition without a committed offset starts. A `bigint` is an offset, and excludes a group. */
  start?: "earliest" | "latest" | Date | bigint | undefined;
  /** Only without a group, and for one topic. If absent or empty, all partitions are read. */
  partitions?: readonly number[] | undefined;
  /** How many records the broker sends ahead. The default is 2,000. */
  maxUnacknowledged?: number | undefined;
  /** Continue at the first remaining record if unread ones were deleted. By default, `OffsetOutOfRange` is thrown. */
  skipDeleted?: boolean | undefined;
}

/**
 * An async iterable of records, which reconnects by itself.
 *
 * Asking for the next record or batch acknowledges the current one. Leaving a loop by `break`, `return`
 * or `throw` closes the subscription, and does not acknowledge the current one.
 */
export class Subscription<T> implements AsyncIterable<Message<T>>, AsyncDisposable {
  readonly #connection: Connection;
  readonly #codec: Codec<T>;
  readonly #options: wire.SubscribeOptions;
  readonly #stop = new AbortController();
  readonly #signal: AbortSignal | undefined;
  readonly #stopListener: Disposable | undefined;
  /** The latest stream, which may have ended. Absent only during `start`. */
  #stream!: Stream;
  /** The current records are undecodable or not committed by their transaction, and must come again. */
  #withheld = false;
  /** The transaction of the current records, unless it has certainly failed. */
  #transaction: Promise<unknown> | undefined;
  /** Outlives a cancelled `receive`, so that short waits do not reset the backoff and the warnings. */
  #reopening: Promise<unknown> | undefined;
  /** Aborts when the latest loop has ended. */
  #loop: AbortController | undefined;
  #reading = false;
  #hasAcknowledged = false;
  #closing: Promise<void> | undefined;

  /** @internal */
  constructor(connection: Connection, topics: string[], codec: Codec<T>, options: SubscribeOptions) {
    checkOptions(options, ["group", "start", "partitions", "maxUnacknowledged", "skipDeleted", "signal"]);
    if (!codec?.decode) throw failure("InvalidConfig", "a codec is required");
    const { group, start = "earliest", partitions = [], maxUnacknowledged = 2_000, signal } = options;
    this.#connection = connection;
    this.#codec = codec;
    this.#options = {
      topics,
      group: group ?? "",
      subscriberId: randomUUID(),
      partitions: partitions.map((partition) => integer("partition", partition)),
      maxUnacknowledged: integer("maxUnacknowledged", maxUnacknowledged, 1),
      skipDeleted: options.skipDeleted === true,
    };
    if (start === "latest") this.#options.latest = true;
    else if (start instanceof Date) this.#options.timestampMs = int64("start", start);
    else if (typeof start === "bigint") this.#options.offset = int64("start", start);
    else if (start !== "earliest") throw failure("InvalidConfig", 'start is "earliest", "latest", a Date or a bigint');
    this.#stopListener = onAbort(signal, () => this.#stop.abort(signal?.reason));
    this.#signal = signal;
    connection.closers.add(this.#closeAfterLoop);
  }

  /** @internal */
  async start(): Promise<this> {
    await this.#open(() => this.#stream.responses > 0).catch((error) => this.close().then(() => Promise.reject(error)));
    return this;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Message<T>, void> {
    for await (const [message] of this.batches(1)) yield message!;
  }

  /** Iterates over the results of {@link receive}. If that fails, the subscription stays open for another loop. */
  async *batches(maxRecords?: number): AsyncGenerator<Message<T>[], void> {
    const loop = (this.#loop = new AbortController());
    let hasFailed = false;
    try {
      for (let batch; (batch = await this.receive(maxRecords));) yield batch;
    } catch (error) {
      hasFailed = true;
      throw error;
    } finally {
      loop.abort();
      if (!hasFailed) await this.close();
    }
  }

  /**
   * Acknowledges the current batch, and returns the next one, or `undefined` at the end. A batch is never
   * empty, can span partitions, and does not wait to fill up.
   *
   * Limit the wait with `signal`, which leaves the subscription open. A call that is merely abandoned, as by
   * `Promise.race`, still takes a batch, which the next call acknowledges.
   */
  async receive(maxRecords = 500, { signal: cancel }: Abortable = {}): Promise<Message<T>[] | undefined> {
    integer("maxRecords", maxRecords, 1);
    if (this.#reading) throw failure("InvalidRequest", "a subscription can have only one reader at a time");
    this.#reading = true;
    const { signal } = this.#stop;
    const hasRecords = () => this.#stream.buffer.length > 0;
    try {
      await (this.#transaction && abortable(this.#transaction, cancel));
      // After an abort, the application may have abandoned its work.
      if (this.#closing || this.#signal?.aborted) return undefined;
      this.#withheld ||= !!cancel?.aborted && this.#stream.current.length > 0;
      if (this.#withheld) {
        this.#stream.end();
        this.#stream.current = [];
      }
      this.ack();
      // Awaiting buffered records does not run the event loop, which keepalives and recalls need.
      if (performance.now() - this.#stream.tickedAt > 2 * TICK_MS) await setImmediate();
      while ((this.#reopening || !hasRecords()) && !signal.aborted && !cancel?.aborted) {
        if (!this.#reopening && this.#stream.error && !shouldRetry(this.#stream.error)) throw this.#stream.error;
        // A stream that fails again at once stays in the retry loop, for its backoff and warnings.
        const isStable = () => hasRecords() || this.#stream.responses >= STABLE_RESPONSES;
        if (this.#stream.ended)
          this.#reopening ??= this.#open(isStable, Infinity).finally(() => (this.#reopening = undefined));
        if (this.#reopening) await abortable(this.#reopening, cancel);
        using _ = onAbort(cancel, this.#stream.notify);
        await this.#stream.until(() => hasRecords() || this.#stream.ended || !!cancel?.aborted, signal);
      }
      cancel?.throwIfAborted();
      return signal.aborted ? undefined : this.#take(maxRecords);
    } catch (error) {
      if (!signal.aborted) throw error;
    } finally {
      this.#reading = false;
    }
  }

  /**
   * Acknowledges the current record or batch now, for example before `break`. This also skips a record
   * that is undecodable, or whose transaction has failed. After closing, it has no effect.
   */
  ack(): void {
    if (this.#closing) return;
    this.#hasAcknowledged ||= this.#stream.current.length > 0;
    this.#withheld = false;
    this.#stream.acknowledge();
  }

  /**
   * Writes the outputs and acknowledges the whole current record or batch: all of it, or nothing.
   *
   * @returns `false` if this member no longer holds the input. After that or an error, an unfinished input
   * is delivered again.
   */
  async transact(outputs: Output[], options?: Abortable): Promise<boolean> {
    if (this.#closing) return false;
    const acknowledgements = this.#stream.current.map(({ position }) => position);
    if (acknowledgements.length === 0 || this.#transaction) {
      throw failure("InvalidRequest", "there is no current record, or it already has a transaction");
    }
    this.#withheld = true;
    const result = transact(this.#connection, { acknowledgements }, outputs, options);
    this.#transaction = result.then(
      (committed) => {
        if (!committed) return;
        this.#stream.acknowledge();
        this.#withheld = false;
      },
      (error) => {
        if (toError(error).definite) this.#transaction = undefined;
      },
    );
    return result;
  }

  /** Commits the acknowledged records, and leaves the group. Rejects if the commit is not confirmed. */
  readonly close = (): Promise<void> => this.#closing?.catch(ignore) ?? (this.#closing = this.#close());
  readonly [Symbol.asyncDispose] = this.close;

  readonly #closeAfterLoop = async (): Promise<void> => {
    this.#stop.abort(failure("ShuttingDown", "the client is closed"));
    if (this.#loop && !this.#closing) await sleep(LOOP_GRACE_MS, null, { signal: this.#loop.signal }).catch(ignore);
    await (this.#closing ??= this.#close());
  };

  #take(maxRecords: number): Message<T>[] {
    const { buffer } = this.#stream;
    const batch: Message<T>[] = [];
    this.#transaction = undefined;
    try {
      for (const { position, record } of buffer.slice(0, maxRecords)) {
        batch.push(decode(this.#codec, position.topic, position.partition, record));
      }
    } catch (error) {
      if (batch.length === 0) throw error; // Otherwise, the records before it come first.
    } finally {
      this.#withheld = batch.length === 0;
      this.#stream.current = buffer.splice(0, batch.length || 1);
    }
    return batch;
  }

  #open(isReady: () => boolean, deadline?: number): Promise<void> {
    const { signal } = this.#stop;
    return this.#connection.retry((attempt) => this.#live(attempt).expect(isReady, signal), { deadline, signal });
  }

  #live(attempt: Attempt): Stream {
    if (!this.#stream || this.#stream.ended) this.#stream = new Stream(attempt, this.#options, this.#stream);
    return this.#stream;
  }

  async #close(): Promise<void> {
    this.#stop.abort(failure("ShuttingDown", "the subscription is closed"));
    this.#stopListener?.[Symbol.dispose]();
    await this.#transaction;
    // With nothing to commit, leaving only saves the group a session timeout.
    const deadline = this.#hasAcknowledged ? undefined : performance.now() + 1_000;
    const leave = (attempt: Attempt) => this.#live(attempt).leave(attempt);
    try {
      if (this.#stream && this.#options.group) await this.#connection.retry(leave, { deadline });
    } catch (error) {
      const message = `the last commit is not confirmed: ${describe(error)}`;
      if (this.#hasAcknowledged) throw toError(error, { message, definite: false });
    } finally {
      this.#stream?.end();
      this.#connection.closers.delete(this.#closeAfterLoop);
    }
  }
}
