import { randomUUID } from "node:crypto";
import type { Abortable } from "node:events";
import { setImmediate } from "node:timers/promises";
import type * as wire from "../build/logcluster/v1/messaging.js";
import { Condition, ignore, onAbort } from "./async.js";
import type { Codec } from "./codecs.js";
import { ATTEMPT_MAX_MS, ATTEMPT_MS, Backoff, type Connection } from "./connection.js";
import {
  amended,
  closed,
  failure,
  integer,
  type LogClusterError,
  milliseconds,
  nonEmpty,
  toError,
  UndecodableRecordError,
} from "./errors.js";
import { decode, type Message } from "./records.js";
import { shouldRetry } from "./status.js";
import { acknowledgementOf, type Delivery, Positions, Stream, type Subscriber } from "./stream.js";
import type { Claim, InputSource, Outcome } from "./transactions.js";

export interface SubscribeOptions {
  /** Members of a group share the partitions. Without a group, nothing is committed. */
  group?: string | undefined;
  /** Where a partition without a committed offset starts. An offset cannot be used with a group. */
  start?: "earliest" | "latest" | Date | { offset: bigint | number } | undefined;
  /** Only without a group, and for one topic. By default, all partitions are read. */
  partitions?: readonly number[] | undefined;
  /** How many records the broker sends ahead. The default is 2,000. */
  maxUnacknowledged?: number | undefined;
  /** Receives each record that the codec refuses. If it returns, the record is acknowledged. */
  onUndecodable?: ((error: UndecodableRecordError) => unknown) | undefined;
  /** Ends the iteration without an error, after the current record. */
  signal?: AbortSignal | undefined;
}

export interface BatchOptions {
  /** The default is 500. A batch does not wait to fill up. */
  maxRecords?: number | undefined;
}

/** A record that the application has taken, and has not acknowledged. */
interface Held extends Delivery {
  state: "processing" | "transacting" | Outcome;
}

/**
 * An async iterable of records, which reconnects by itself.
 *
 * Asking for the next record or batch acknowledges the current one. Leaving a loop by `break`, `return`
 * or `throw` closes the subscription, and does not acknowledge the current one.
 */
export class Subscription<T> implements AsyncIterable<Message<T>>, AsyncDisposable {
  readonly #connection: Connection;
  readonly #registry: Set<InputSource>;
  readonly #codec: Codec<T>;
  readonly #options: SubscribeOptions;
  readonly #subscriber: Subscriber;
  readonly #changed = new Condition();
  readonly #stop = new AbortController();
  readonly #stopListener: Disposable;
  readonly #held = new Map<Message<unknown>, Held>();
  #stream: Stream | undefined;
  #opening: Promise<void> | undefined;
  #backoff: Backoff;
  /** How long the next stream may be silent. */
  #patienceMs = ATTEMPT_MS;
  #undecodable: UndecodableRecordError | undefined;
  #fatal: LogClusterError | undefined;
  #transactions = 0;
  #reading = false;
  #hasAcknowledged = false;
  #closing: Promise<void> | undefined;

  /** @internal */
  constructor(
    connection: Connection,
    registry: Set<InputSource>,
    topics: string[],
    codec: Codec<T>,
    options: SubscribeOptions,
  ) {
    this.#connection = connection;
    this.#codec = codec;
    this.#options = options;
    this.#subscriber = {
      options: wireOptions(topics, options),
      positions: new Positions(),
      changed: this.#changed,
      isBusy: () => this.#held.size > 0 || this.#transactions > 0,
    };
    this.#backoff = new Backoff(connection);
    this.#stop.signal.onabort = () => this.#changed.notify();
    this.#stopListener = onAbort(options.signal, () => this.#stop.abort(options.signal?.reason));
    this.#registry = registry.add(this);
  }

  /** @internal */
  async start(): Promise<this> {
    try {
      await (this.#opening = this.#open());
      return this;
    } catch (error) {
      await this.close();
      throw error;
    } finally {
      this.#opening = undefined;
    }
  }

  [Symbol.asyncIterator](): AsyncIterableIterator<Message<T>> {
    return this.#iterate(() => this.receive());
  }

  /** Iterates over the records that have arrived. A batch is never empty, and can span partitions. */
  batches(options?: BatchOptions): AsyncIterableIterator<Message<T>[]> {
    return this.#iterate(() => this.receiveBatch(options));
  }

  /** One step of the iteration. Returns `undefined` at its end. The signal cancels only this wait. */
  async receive({ signal }: Abortable = {}): Promise<Message<T> | undefined> {
    return (await this.receiveBatch({ maxRecords: 1, signal }))?.[0];
  }

  /** Like {@link receive}, for a batch. */
  async receiveBatch({ maxRecords = 500, signal }: BatchOptions & Abortable = {}): Promise<Message<T>[] | undefined> {
    integer("maxRecords", maxRecords, 1);
    if (this.#reading) throw failure("InvalidRequest", "a subscription can have only one reader at a time");
    this.#reading = true;
    try {
      while (this.#transactions > 0) await this.#changed.wait(signal);
      if (!this.#undecodable && !this.#closing) this.#finishHeld();
      while (!this.#stop.signal.aborted) {
        signal?.throwIfAborted();
        if (this.#fatal) throw this.#fatal;
        if (this.#undecodable) {
          await this.#skipOrThrow(this.#undecodable);
        } else if (this.#stream?.peek()) {
          // Awaiting buffered records does not run the event loop.
          if (this.#stream.isStarved) await setImmediate();
          const batch = this.#stop.signal.aborted ? [] : this.#take(this.#stream, maxRecords);
          if (batch.length > 0) return batch;
        } else {
          if (this.#stream?.ended) this.#reopenInBackground(this.#stream.error);
          await this.#changed.wait(signal);
        }
      }
      return undefined;
    } finally {
      this.#reading = false;
    }
  }

  /**
   * Acknowledges the current record or batch now, for example before `break`. This also skips a record
   * that is undecodable, or whose transaction has failed.
   */
  ack(): void {
    if (this.#closing) throw closed("subscription");
    this.#acknowledge(() => true);
  }

  /** Commits the acknowledged records, and leaves the group. Rejects if the commit is not confirmed. */
  close(): Promise<void> {
    if (this.#closing) return this.#closing.catch(ignore);
    return (this.#closing = this.#close());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** @internal */
  claim(inputs: ReadonlySet<Message<unknown>>): Claim[] {
    const positions = new Positions();
    const claimed = new Set<Held>();
    for (const [message, held] of this.#held) {
      if (this.#closing || !inputs.has(message) || held.state === "transacting") continue;
      claimed.add(held);
      positions.advance(held);
    }
    if (claimed.size === 0) return [];
    // Committing an offset also commits the earlier ones, whose own transactions must not be skipped.
    const earlier = [...this.#held.values()].filter((held) => positions.covers(held) && !claimed.has(held));
    const isLost =
      earlier.some(({ state }) => state !== "processing") || [...claimed].some(({ state }) => state === "lost");
    for (const held of claimed) held.state = "transacting";
    this.#transactions++;
    const end = (outcome: Outcome) => {
      this.#transactions--;
      for (const held of claimed) held.state = outcome;
      this.#acknowledge((held) => outcome === "committed" && positions.covers(held));
      this.#changed.notify();
    };
    return [{ count: claimed.size, isLost, acknowledgements: [...claimed].map(acknowledgementOf), end }];
  }

  #iterate<V>(receive: () => Promise<V | undefined>): AsyncIterableIterator<V> {
    const finish = async () => {
      await this.close();
      return { done: true, value: undefined } as const;
    };
    return {
      next: () => receive().then<IteratorResult<V>>((value) => (value ? { done: false, value } : finish())),
      return: finish,
      [Symbol.asyncIterator]() {
        return this;
      },
    };
  }

  #take(stream: Stream, maxRecords: number): Message<T>[] {
    const batch: Message<T>[] = [];
    for (let next; batch.length < maxRecords && !this.#undecodable && (next = stream.peek()); stream.shift()) {
      const decoded = decode(this.#codec, next.source, next.record);
      if (decoded instanceof UndecodableRecordError) {
        if (batch.length > 0) break; // The records before it come first.
        this.#undecodable = decoded;
        this.#held.set(decoded.record, { ...next, state: "processing" });
      } else {
        batch.push(decoded);
        this.#held.set(decoded, { ...next, state: "processing" });
      }
    }
    this.#patienceMs = ATTEMPT_MS;
    return batch;
  }

  async #skipOrThrow(error: UndecodableRecordError): Promise<void> {
    if (!this.#options.onUndecodable) throw error;
    await this.#options.onUndecodable(error);
    while (this.#transactions > 0) await this.#changed.wait();
    if (!this.#closing) this.#finishHeld();
  }

  /** Acknowledges the held records or, after a failed transaction, has them delivered again. */
  #finishHeld(): void {
    if ([...this.#held.values()].some(({ state }) => state !== "processing")) {
      this.#stream?.cancel();
      this.#held.clear();
    }
    this.#acknowledge(() => true);
  }

  #acknowledge(isProcessed: (held: Held) => boolean): void {
    for (const [message, held] of this.#held) {
      if (!isProcessed(held)) continue;
      this.#held.delete(message);
      this.#subscriber.positions.advance(held);
      this.#stream?.acknowledge(held);
      this.#hasAcknowledged = true;
    }
    if (this.#held.size === 0) this.#undecodable = undefined;
    this.#stream?.flushIfUrgent();
  }

  async #open(deadline?: number): Promise<void> {
    const options = { deadline, attemptMs: this.#patienceMs, signal: this.#stop.signal };
    this.#stream = await this.#connection.retry((attempt) => Stream.open(this.#subscriber, attempt), options);
  }

  /** Continues if the reader cancels its wait, so that a reader with short waits still reconnects. */
  #reopenInBackground(error: LogClusterError | undefined): void {
    this.#opening ??= this.#reopen(error)
      .catch((thrown) => {
        if (!this.#stop.signal.aborted) this.#fatal = toError(thrown);
      })
      .finally(() => {
        this.#opening = undefined;
        this.#changed.notify();
      });
  }

  async #reopen(error: LogClusterError | undefined): Promise<void> {
    if (error) {
      // Credentials that have worked may only have expired. If the new ones fail too, `#open` throws.
      if (!shouldRetry(error) && error.name !== "AuthenticationFailed") throw error;
      // On a slow link, one large response looks like silence.
      if (error.name === "RequestTimedOut") this.#patienceMs = Math.min(2 * this.#patienceMs, ATTEMPT_MAX_MS);
      if (this.#stream?.wasStable) this.#backoff = new Backoff(this.#connection);
      await this.#backoff.wait(error, Infinity, this.#stop.signal);
    }
    await this.#open(Infinity);
  }

  async #close(): Promise<void> {
    this.#stop.abort(closed("subscription"));
    this.#stopListener[Symbol.dispose]();
    await this.#opening?.catch(ignore);
    await this.#changed.until(() => this.#transactions === 0);
    try {
      if (this.#stream && this.#options.group) await this.#leave();
    } catch (thrown) {
      const error = toError(thrown);
      // The reader has already received a fatal error, which this one would only hide.
      if (this.#hasAcknowledged && error.name !== this.#fatal?.name) {
        throw amended(error, { message: `the last commit is not confirmed: ${error.message}`, definite: false });
      }
    } finally {
      this.#stream?.cancel();
      this.#registry.delete(this);
    }
  }

  #leave(): Promise<void> {
    // With nothing to commit, leaving only saves the group a session timeout.
    const deadline = this.#hasAcknowledged ? undefined : performance.now() + 1_000;
    return this.#connection.retry(
      async (attempt) => {
        const previous = this.#stream;
        if (!this.#stream || this.#stream.ended) this.#stream = await Stream.open(this.#subscriber, attempt);
        await this.#stream.leave(attempt.timeoutMs).catch((error: LogClusterError) => {
          const hasExpired = error.name === "AuthenticationFailed" && this.#stream === previous;
          throw hasExpired ? amended(error, { retriable: true }) : error;
        });
      },
      { deadline },
    );
  }
}

function wireOptions(topics: string[], options: SubscribeOptions): wire.SubscribeOptions {
  const { group, start = "earliest", partitions, maxUnacknowledged = 2_000 } = options;
  // The broker would take this for "all partitions".
  if (partitions?.length === 0) throw failure("InvalidConfig", "`partitions` cannot be empty");
  return {
    topics: topics.map((topic) => nonEmpty("topic", topic)),
    group: group === undefined ? "" : nonEmpty("group", group),
    subscriberId: randomUUID(),
    partitions: partitions?.map((partition) => integer("partition", partition, 0)) ?? [],
    maxUnacknowledged: integer("maxUnacknowledged", maxUnacknowledged, 1, 100_000),
    ...wireStart(start),
  };
}

function wireStart(start: NonNullable<SubscribeOptions["start"]>): Partial<wire.SubscribeOptions> {
  if (start === "earliest") return {};
  if (start === "latest") return { latest: true };
  if (start instanceof Date) return { timestampMs: milliseconds("start", start) };
  return { offset: BigInt(integer("start.offset", Number(start.offset), 0, Number.MAX_SAFE_INTEGER)) };
}
