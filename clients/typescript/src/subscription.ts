import { randomUUID } from "node:crypto";
import type { Abortable } from "node:events";
import { inspect } from "node:util";
import type * as wire from "../build/logcluster/v1/messaging.js";
import { abortable, ignore, onAbort, within } from "./async.js";
import type { Codec } from "./codecs.js";
import { closed, type Connection, type Part, PROCESS } from "./connection.js";
import { type Acknowledge, Decoded, type Delivery } from "./delivery.js";
import { checkOptions, failure, int64, integer, toError } from "./errors.js";
import { Feed, type Reader } from "./feed.js";
import { Input } from "./outputs.js";
import { type ProcessOptions, Processor } from "./processor.js";
import { encodeOutputs, type Output, transact } from "./transactions.js";
import type { Entry, Track } from "./window.js";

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
  /** How many records the broker sends ahead. By default, only the limit of 16 MiB applies. */
  maxUnacknowledged?: number | undefined;
  /** Continue at the first remaining record if unread ones were deleted. By default, `OffsetOutOfRange` is thrown. */
  skipDeleted?: boolean | undefined;
  /** Reading acknowledges nothing, and the end of a loop leaves the subscription open. Call `ack()` on each message. */
  manualAck?: boolean | undefined;
}

/** The result of the latest read. */
class Current<T> {
  readonly entries: Entry[] = [];
  readonly messages: Delivery<T>[] = [];
  /** The application has looked at it. A promise cannot tell whether it has lost a `Promise.race`. */
  isSeen = false;
  /** It is undecodable, or not committed by its transaction, so only `ack` acknowledges it. */
  isWithheld = false;
  hadTransaction = false;
  /** Absent if it has certainly failed. */
  transaction: Promise<unknown> | undefined;

  constructor(readonly input: Input) {}
}

/**
 * An async iterable of records, which reconnects by itself.
 *
 * Asking for the next record or batch acknowledges the current one. Leaving a loop by `break`, `return`
 * or `throw` closes the subscription, and does not acknowledge the current one.
 */
export class Subscription<T> implements AsyncIterable<Delivery<T>>, AsyncDisposable {
  readonly #connection: Connection;
  readonly #codec: Codec<T>;
  readonly #feed: Feed;
  readonly #name: string;
  readonly #isManual: boolean;
  readonly #stop = new AbortController();
  readonly #signal: AbortSignal | undefined;
  readonly #stopListener: Disposable | undefined;
  #current: Current<T> | undefined;
  /** Counts the reads. Only the latest may take records. */
  #reads = 0;
  /** Resolves when the latest loop has ended. */
  #loop: Promise<void> | undefined;
  #endLoop = ignore;
  #processor: Processor<T> | undefined;
  #processing: Promise<unknown> | undefined;
  #closing: Promise<void> | undefined;
  #acceptsAcknowledgements = true;

  readonly #acknowledge: Acknowledge = (entry, input) => {
    if (this.#acceptsAcknowledgements && entry.state === "open") this.#feed.acknowledge([entry], input);
  };

  readonly #part: Part = {
    close: async () => {
      this.#stop.abort(closed());
      if (this.#loop && !this.#closing) await within(this.#loop, LOOP_GRACE_MS).catch(ignore);
      await (this.#closing ??= this.#close());
    },
    abandon: (reason) => {
      const running = this.#processor?.running;
      this.#endLoop();
      this.#processor?.abandon(reason);
      this.#feed.flush();
      return `${running ? `${running} running handlers and ` : ""}the last commit of ${this.#name}`;
    },
  };

  /** @internal */
  constructor(connection: Connection, topics: string[], codec: Codec<T>, options: SubscribeOptions) {
    checkOptions(options, ["group", "start", "partitions", "maxUnacknowledged", "skipDeleted", "manualAck", "signal"]);
    if (!codec?.decode) throw failure("InvalidConfig", "a codec is required");
    this.#connection = connection;
    this.#codec = codec;
    this.#feed = new Feed(connection, toWire(topics, options));
    this.#name = options.group || topics.join(", ");
    this.#isManual = options.manualAck === true;
    this.#signal = options.signal;
    this.#stopListener = onAbort(this.#signal, () => this.#stop.abort(this.#signal?.reason));
    onAbort(this.#stop.signal, () => {
      this.#processor?.stop();
      this.#feed.changed.notify();
    });
    connection.parts.add(this.#part);
  }

  /** @internal */
  async start(): Promise<this> {
    await this.#feed.start(this.#stop.signal).catch((error) => this.close().then(() => Promise.reject(error)));
    return this;
  }

  [Symbol.asyncIterator](): AsyncGenerator<Delivery<T>, void> {
    return this.#iterate(1, (messages) => messages[0]!);
  }

  /** Iterates over the results of {@link receive}. If that fails, the subscription stays open for another loop. */
  batches(maxRecords = 500): AsyncGenerator<Delivery<T>[], void> {
    return this.#iterate(maxRecords, (messages) => messages);
  }

  /**
   * Acknowledges the current batch, and returns the next one, or `undefined` at the end. A batch is never
   * empty, can span partitions, and does not wait to fill up.
   *
   * Limit the wait with `signal`, which leaves the subscription open. A batch that the application has not looked
   * at, as after `Promise.race`, is returned again. A call that is still waiting rejects when another one begins.
   */
  async receive(maxRecords = 500, { signal }: Abortable = {}): Promise<Delivery<T>[] | undefined> {
    const current = await this.#read(maxRecords, signal);
    return current && watched(current);
  }

  /**
   * Calls `handler` for each record, and acknowledges the record when it returns. Records with the same key run one
   * after the other, and all others concurrently.
   *
   * Runs until a signal aborts or the subscription is closed, waits for the running handlers, and closes the
   * subscription. After an error, it also waits for them, but rejects and leaves the subscription open.
   */
  async process(handler: (message: Delivery<T>) => unknown, options: ProcessOptions<T> = {}): Promise<void> {
    const feed = this.#feed;
    const processor = new Processor(this.#connection, feed, this.#codec, this.#acknowledge, handler, options);
    if (this.#current?.transaction) await this.#current.transaction;
    this.#beginRead();
    if (this.#isStopped || options.signal?.aborted) return this.close();
    this.#leaveCurrent(performance.now(), false);
    using _ = onAbort(options.signal, () => this.#stop.abort(options.signal?.reason));
    feed.reader = this.#processor = processor;
    const thrown = await (this.#processing = processor.run());
    feed.reader = this.#processor = undefined;
    if (processor.undecodable) this.#withhold(processor.undecodable.entry, processor.undecodable.input);
    if (!thrown) return await (this.#closing ??= this.#close());
    if (thrown.error === feed.failure) feed.takeFailure();
    throw thrown.error;
  }

  /**
   * Acknowledges the current record or batch now, for example before `break`. This also skips a record
   * that is undecodable, or whose transaction has failed. After closing, it has no effect.
   */
  ack(): void {
    const current = this.#current;
    if (!this.#acceptsAcknowledgements || !current?.isSeen) return;
    current.isWithheld = false;
    this.#feed.acknowledge(current.entries, current.input);
    current.entries.length = 0;
  }

  /**
   * Writes the outputs and acknowledges the whole current record or batch: all of it, or nothing.
   *
   * @returns `false` if this member no longer holds the input. After that or an error, an unfinished input
   * is delivered again.
   */
  async transact(outputs: Output[], options?: Abortable): Promise<boolean> {
    if (this.#closing) return false;
    const current = this.#current;
    const isUnfinished = ({ state }: Entry) => state === "open" || state === "dropped";
    if (!current?.isSeen || current.transaction || !current.entries.length || !current.entries.every(isUnfinished)) {
      throw failure("InvalidRequest", "there is no current record, or it is acknowledged or already has a transaction");
    }
    current.isWithheld = current.hadTransaction = true;
    const result = this.#transact(current, outputs, options);
    current.transaction = result.catch((error) => {
      if (toError(error).definite) current.transaction = undefined;
    });
    return result;
  }

  /**
   * Commits the acknowledged records, and leaves the group. Rejects if the commit is not confirmed. It waits for the
   * handlers of {@link process}, which must not await it.
   */
  readonly close = (): Promise<void> => this.#closing?.catch(ignore) ?? (this.#closing = this.#close());
  readonly [Symbol.asyncDispose] = this.close;

  get #isStopped(): boolean {
    return this.#stop.signal.aborted || !!this.#signal?.aborted;
  }

  /** Not a generator, which could neither tell whether a result is seen, nor begin a read while one is waiting. */
  #iterate<V>(maxRecords: number, select: (messages: Delivery<T>[]) => V): AsyncGenerator<V, void> {
    let isLooping = false;
    let isDone = false;
    const leave = () => {
      isLooping = false;
      this.#endLoop();
    };
    const end = async (): Promise<IteratorReturnResult<void>> => {
      isDone = true;
      leave();
      if (!this.#isManual) await this.close();
      return { done: true, value: undefined };
    };
    const iterator = {
      next: async (): Promise<IteratorResult<V, void>> => {
        if (isDone) return { done: true, value: undefined };
        if (!isLooping) this.#loop = new Promise((resolve) => (this.#endLoop = resolve));
        isLooping = true;
        const read = this.#reads + 1;
        try {
          const current = this.#readAtOnce(maxRecords) ?? (await this.#read(maxRecords));
          if (current) return new Yielded(current, select(current.messages));
        } catch (error) {
          if (this.#reads <= read) leave();
          throw error;
        }
        return end();
      },
      return: end,
      throw: (error: unknown) => end().then(() => Promise.reject(error)),
      [Symbol.asyncIterator]: () => iterator,
      [Symbol.asyncDispose]: async () => void (await end()),
    };
    return iterator;
  }

  /** The usual case of a busy loop, which needs no promises. */
  #readAtOnce(maxRecords: number): Current<T> | undefined {
    const feed = this.#feed;
    const current = this.#current;
    if (!current?.isSeen || current.isWithheld || current.transaction || feed.window.queue.length === 0)
      return undefined;
    const now = performance.now();
    if (feed.reader || this.#isStopped || feed.pacer.pause(now)) return undefined;
    this.#leaveCurrent(now, false);
    return this.#take(integer("maxRecords", maxRecords, 1), now);
  }

  async #read(maxRecords: number, cancel?: AbortSignal): Promise<Current<T> | undefined> {
    integer("maxRecords", maxRecords, 1);
    const feed = this.#feed;
    const read = this.#beginRead();
    const isReplaced = () => read !== this.#reads;
    const reader: Reader = { wantsMore: true, leavesGaps: false, onChange: ignore };
    feed.reader = reader;
    try {
      if (this.#current?.transaction) await abortable(this.#current.transaction, cancel);
      // After an abort, the application may have abandoned its work.
      if (this.#closing || this.#signal?.aborted) return undefined;
      if (!isReplaced()) this.#leaveCurrent(performance.now(), !!cancel?.aborted);
      await feed.pacer.pause();
      const isOver = () => this.#isStopped || isReplaced() || !!(feed.failure ?? feed.error);
      const isReady = () => isOver() || feed.window.queue.length > 0;
      while (!isReady()) await feed.changed.until(isReady, cancel);
      if (this.#isStopped) return undefined;
      if (isReplaced()) throw failure("InvalidRequest", "a subscription can have only one reader at a time");
      cancel?.throwIfAborted();
      const error = feed.takeFailure() ?? feed.error;
      if (error) throw error;
      return this.#take(maxRecords, performance.now());
    } finally {
      if (feed.reader === reader) feed.reader = undefined;
    }
  }

  /** Replaces a read that is still waiting, which the application may have abandoned. */
  #beginRead(): number {
    if (this.#processor) throw failure("InvalidRequest", "a subscription can have only one reader at a time");
    this.#feed.changed.notify();
    return ++this.#reads;
  }

  /** Acknowledges the current records, or has them delivered again. Throws if an acknowledgement has failed. */
  #leaveCurrent(now: number, isCancelled: boolean): void {
    const feed = this.#feed;
    const current = this.#current;
    this.#current = undefined;
    const error = feed.takeFailure(this.#isManual ? [] : current?.entries);
    if (current?.entries.length) {
      const { entries, input, isSeen, isWithheld, hadTransaction } = current;
      if (isWithheld && hadTransaction) feed.rewind(entries);
      else if (isWithheld || !isSeen || (isCancelled && !this.#isManual)) feed.giveBack(entries);
      else if (!this.#isManual) feed.acknowledge(entries, input, now);
    }
    feed.demand();
    const unsent = error ?? feed.takeFailure();
    if (unsent) throw unsent;
  }

  /** Returns `undefined` if no record is waiting. */
  #take(maxRecords: number, now: number): Current<T> | undefined {
    const { window } = this.#feed;
    const current = new Current<T>(new Input(this.#connection.outputs, now));
    const { entries, messages, input } = current;
    for (let entry; entries.length < maxRecords && (entry = window.queue.first); entries.push(entry)) {
      try {
        messages.push(new Decoded(this.#codec, entry, input, this.#acknowledge));
      } catch (error) {
        if (entries.length > 0) break; // The records before it come first.
        window.open(window.queue.shift()!);
        this.#withhold(entry, input);
        throw error;
      }
      window.open(window.queue.shift()!);
    }
    return entries.length > 0 ? (this.#current = current) : undefined;
  }

  #withhold(entry: Entry, input: Input): void {
    this.#current = Object.assign(new Current<T>(input), { isSeen: true, isWithheld: true });
    this.#current.entries.push(entry);
  }

  async #transact(current: Current<T>, outputs: Output[], options: Abortable | undefined): Promise<boolean> {
    const feed = this.#feed;
    const entries = [...current.entries];
    const encoded = encodeOutputs(outputs, this.#connection.options.propagator);
    // An input also commits the earlier records of its partition, so their sends count too.
    await abortable(Promise.all([current.input.stored(), feed.finishing.passed()]), options?.signal);
    const unsent = feed.takeFailure(entries);
    if (unsent) throw unsent;
    try {
      for (let bounds; (bounds = boundsOf(entries));) {
        const acknowledgements = bounds.map((entry) => entry.toAcknowledgement());
        if (await transact(this.#connection, { outputs: encoded, acknowledgements }, options)) {
          current.isWithheld = false;
          feed.committed(entries);
          return true;
        }
        // A new stream may have delivered the same records meanwhile.
        if (bounds.every(({ cursor }, index) => cursor.equals(acknowledgements[index]!.cursor))) break;
      }
      return false;
    } finally {
      feed.noteDuration(current.input, performance.now());
    }
  }

  async #close(): Promise<void> {
    this.#stop.abort(failure("ShuttingDown", "the subscription is closed"));
    this.#stopListener?.[Symbol.dispose]();
    try {
      if (this.#processor) await this.#processing;
      this.#acceptsAcknowledgements = false;
      await this.#current?.transaction;
      await this.#feed.close();
    } finally {
      this.#connection.parts.delete(this.#part);
    }
  }
}

/** The first and the last input of each partition, or `undefined` if they cannot be committed any more. */
function boundsOf(inputs: Entry[]): Entry[] | undefined {
  if (inputs.some(({ state }) => state === "dropped")) return undefined;
  const bounds = new Map<Track, [Entry, Entry]>();
  for (const entry of inputs) bounds.set(entry.track, [bounds.get(entry.track)?.[0] ?? entry, entry]);
  const included = new Set(inputs);
  for (const [track, [, last]] of bounds) {
    for (const entry of track.unacknowledged()) {
      if (entry.offset >= last.offset) break;
      if (included.has(entry) || entry.state === "done") continue;
      if (entry.state !== "open") return undefined;
      throw failure("InvalidRequest", "a transaction would also commit an earlier record that is not acknowledged");
    }
  }
  return [...new Set([...bounds.values()].flat())];
}

/** A loop reads `value` only from the results that it receives. */
class Yielded<V> implements IteratorYieldResult<V> {
  readonly done = false;
  readonly #current: { isSeen: boolean };
  readonly #value: V;

  constructor(current: { isSeen: boolean }, value: V) {
    this.#current = current;
    this.#value = value;
  }

  get value(): V {
    this.#current.isSeen = true;
    return this.#value;
  }
}

/** Returns the messages as an array that notices any use. */
function watched<T>(current: Current<T>): Delivery<T>[] {
  const { messages } = current;
  // `console.log` bypasses proxies.
  Object.defineProperty(messages, inspect.custom, { value: () => ((current.isSeen = true), [...messages]) });
  return new Proxy(messages, {
    get(target, property) {
      // Resolving a promise looks for `then`.
      if (property !== "then") current.isSeen = true;
      return Reflect.get(target, property);
    },
  });
}

function toWire(topics: string[], options: SubscribeOptions): wire.SubscribeOptions {
  const { group, start = "earliest", partitions = [], maxUnacknowledged } = options;
  const converted: wire.SubscribeOptions = {
    topics,
    group: group ?? "",
    subscriberId: randomUUID(),
    partitions: partitions.map((partition) => integer("partition", partition)),
    maxUnacknowledged: maxUnacknowledged === undefined ? 0 : integer("maxUnacknowledged", maxUnacknowledged, 1),
    skipDeleted: options.skipDeleted === true,
    encoded: true,
    process: PROCESS,
  };
  if (start === "latest") converted.latest = true;
  else if (start instanceof Date) converted.timestampMs = int64("start", start);
  else if (typeof start === "bigint") converted.offset = int64("start", start);
  else if (start !== "earliest") throw failure("InvalidConfig", 'start is "earliest", "latest", a Date or a bigint');
  return converted;
}
