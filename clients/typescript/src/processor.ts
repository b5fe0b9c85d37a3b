import type { Abortable } from "node:events";
import { Cancellation, Condition } from "./async.js";
import type { Codec } from "./codecs.js";
import { Heap, Queue } from "./collections.js";
import type { Connection } from "./connection.js";
import { type Acknowledge, Decoded, type Delivery } from "./delivery.js";
import { checkOptions, failure, integer } from "./errors.js";
import { type Feed, GAP_FILLING_MS_MAX, type Reader } from "./feed.js";
import { Handlers, type Thrown } from "./handlers.js";
import { Input } from "./outputs.js";
import { RecordReader } from "./record-format.js";
import { nameOf } from "./records.js";
import type { Entry } from "./window.js";

const TICK_MS = 50;
const FIRST_RETRY_MS = 100;
const LONGEST_RETRY_MS = 30_000;

/** `signal` stops processing, like that of the subscription. */
export interface ProcessOptions<T> extends Abortable {
  /** How many handlers run at a time. The default is 1. */
  concurrency?: number | undefined;
  /** Whether a handler that has failed is called again. `attempt` starts at 1. By default, an error ends processing. */
  retry?: boolean | ((error: unknown, message: Delivery<T>, attempt: number) => boolean) | undefined;
  /** A handler that runs longer is cancelled, and fails with `TimeLimitExceeded`. */
  timeLimitMs?: number | undefined;
}

/** A record that has its key's turn. Records without a key have no turns. */
type Task = { readonly entry: Entry; readonly key: string | undefined; readonly sequence: number };

/** Runs a handler for the records of a feed: concurrently, but one at a time and in order for each key. */
export class Processor<T> implements Reader {
  readonly leavesGaps = true;
  /** The record that has ended processing because its codec refuses it. It is still open. */
  undecodable: { entry: Entry; input: Input } | undefined;
  readonly #handlers: Handlers<Delivery<T>>;
  readonly #retry: NonNullable<ProcessOptions<T>["retry"]>;
  readonly #limitMs: number;
  /** The keys whose turn a task has, and the records behind it. */
  #keys = new Map<string, Queue<Entry> | undefined>();
  /** The oldest goes first, which keeps the gaps small. */
  #runnable = new Heap<Task>();
  /** The tasks that are running or wait for a retry. */
  readonly #begun = new Set<Task>();
  /** `Infinity` once the task is runnable again. */
  readonly #retryAt = new Map<Task, number>();
  readonly #changed = new Condition();
  #version = -1;
  #isPaused = false;
  #isAdvancing = false;
  #hasEnded = false;
  /** Only after a stop. */
  #fillGapsUntil: number | undefined;
  #failure: Thrown | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly feed: Feed,
    private readonly codec: Codec<T>,
    private readonly acknowledge: Acknowledge,
    handler: (message: Delivery<T>) => unknown,
    options: ProcessOptions<T>,
  ) {
    checkOptions(options, ["concurrency", "retry", "timeLimitMs", "signal"]);
    const { concurrency = 1, retry = false, timeLimitMs } = options;
    if (typeof handler !== "function") throw failure("InvalidConfig", "the handler must be a function");
    if (!["boolean", "function"].includes(typeof retry))
      throw failure("InvalidConfig", "retry is a flag or a function");
    this.#handlers = new Handlers(connection, integer("concurrency", concurrency, 1), handler, () => this.onChange());
    this.#retry = retry;
    this.#limitMs = timeLimitMs === undefined ? Infinity : integer("timeLimitMs", timeLimitMs, 1);
  }

  get wantsMore(): boolean {
    return this.#handlers.free > 0 && !this.#isEnding;
  }

  get running(): number {
    return this.#handlers.running.size;
  }

  get #isEnding(): boolean {
    return !!this.#failure || this.#fillGapsUntil !== undefined;
  }

  /** Returns when it has stopped or failed, and no handler is running. */
  async run(): Promise<Thrown | undefined> {
    using _ = setInterval(() => this.#tick(), TICK_MS);
    this.onChange();
    await this.#changed.until(() => this.#isEnding && this.#begun.size === 0 && !this.#mayStart());
    this.#hasEnded = true;
    this.feed.window.requeue();
    return this.#failure;
  }

  /** Starts only the records that keep finished ones from being committed. */
  stop(): void {
    if (this.#isEnding) return;
    this.#fillGapsUntil = performance.now() + GAP_FILLING_MS_MAX;
    this.feed.window.requeue();
    this.onChange();
  }

  abandon(reason: Error): void {
    this.#fillGapsUntil = 0;
    this.#handlers.abandonAll(reason);
    this.onChange();
  }

  onChange(): void {
    // A handler's first steps run in here, and can acknowledge or stop.
    if (this.#isAdvancing || this.#hasEnded) return;
    this.#isAdvancing = true;
    const error = this.feed.failure ?? this.feed.error;
    if (error) this.#failure ??= { error };
    for (this.#schedule(); !this.#isPaused && this.#handlers.free > 0 && this.#mayStart(); this.#schedule()) {
      const now = performance.now();
      const pause = this.feed.pacer.pause(now);
      if (pause) void this.#resumeAfter(pause);
      else this.#start(this.#runnable.pop()!, now);
    }
    if (this.wantsMore) this.feed.demand();
    this.#isAdvancing = false;
    if (this.#isEnding) this.#changed.notify();
  }

  #mayStart(): boolean {
    if (this.#failure || this.feed.failure || this.#runnable.length === 0) return false;
    return this.#fillGapsUntil === undefined || performance.now() < this.#fillGapsUntil;
  }

  async #resumeAfter(pause: Promise<void>): Promise<void> {
    this.#isPaused = true;
    await pause;
    this.#isPaused = false;
    this.onChange();
  }

  #tick(): void {
    const now = performance.now();
    this.#handlers.enforceLimits(now);
    for (const [task, at] of this.#retryAt) {
      if (at > now) continue;
      this.#retryAt.set(task, Infinity);
      this.#runnable.push(task);
    }
    this.onChange();
  }

  /** Takes over the records that have arrived, and starts afresh if some were dropped. */
  #schedule(): void {
    const { window } = this.feed;
    if (this.#retryAt.size > 0 && (this.#isEnding || this.#version !== window.version)) this.#giveUpRetries();
    if (this.#version !== window.version) {
      // After a stop, only gaps are filled.
      if (this.#fillGapsUntil !== undefined) window.dropWaiting(true);
      this.#version = window.version;
      this.#runnable = new Heap();
      this.#keys = new Map();
      for (const { key } of this.#begun) if (key !== undefined) this.#keys.set(key, undefined);
      for (const [task, at] of this.#retryAt) if (at === Infinity) this.#runnable.push(task);
    } else if (this.#isEnding) {
      return;
    }
    for (let entry; (entry = window.queue.shift());) {
      const key = keyOf(entry);
      if (key === undefined || !this.#keys.has(key)) this.#giveTurn(key, entry, undefined);
      else if (this.#keys.get(key)) this.#keys.get(key)!.push(entry);
      else this.#keys.set(key, new Queue([entry]));
    }
  }

  #giveTurn(key: string | undefined, entry: Entry, behind: Queue<Entry> | undefined): void {
    if (key !== undefined) this.#keys.set(key, behind);
    this.#runnable.push({ entry, key, sequence: entry.sequence });
  }

  #mayRetry({ entry }: Task): boolean {
    return !this.#isEnding && !this.feed.isRecalling && entry.isDelivered;
  }

  #giveUpRetries(): void {
    const tasks = [...this.#retryAt.keys()].filter((task) => !this.#mayRetry(task));
    if (tasks.length > 0) this.#giveUp(tasks);
  }

  /** Leaves records unacknowledged. Later ones of their keys must not run before them. */
  #giveUp(tasks: Task[]): void {
    for (const task of tasks) {
      this.#begun.delete(task);
      this.#retryAt.delete(task);
    }
    const entries = tasks.map(({ entry }) => entry);
    if (this.#fillGapsUntil === undefined) return this.feed.giveBack(entries);
    for (const entry of entries) if (entry.state === "open") entry.state = "dropped";
    this.feed.window.requeue();
  }

  #start(task: Task, now: number): void {
    const { entry } = task;
    const input = new Input(this.connection.outputs, now);
    const cancellation = new Cancellation();
    this.#retryAt.delete(task);
    if (entry.state === "waiting") this.feed.window.open(entry);
    const acknowledge = () => {
      // A handler that has been given up, or whose record is repeated, must not acknowledge for its successor.
      if (!cancellation.reason && !input.foreignFailure) this.acknowledge(entry, input);
    };
    let message: Delivery<T>;
    try {
      message = new Decoded(this.codec, entry, input, acknowledge, cancellation);
    } catch (error) {
      this.#begun.delete(task);
      this.#failure = { error };
      this.undecodable = { entry, input };
      return;
    }
    const onEnd = (thrown?: Thrown) => {
      if (thrown && entry.state === "open" && !input.foreignFailure) this.#failed(task, message, thrown);
      else this.#finished(task, input, message, thrown);
      this.onChange();
    };
    this.#begun.add(task);
    void this.#handlers.start({ message, input, cancellation, limitMs: this.#limitMs, onEnd });
  }

  #finished(task: Task, input: Input, message: Delivery<T>, thrown: Thrown | undefined): void {
    const { entry, key } = task;
    if (thrown)
      this.connection.warn(`the handler has failed after ${nameOf(message)} was finished or lost`, thrown.error);
    this.#begun.delete(task);
    if (key !== undefined) {
      const behind = this.#keys.get(key);
      if (behind?.length) this.#giveTurn(key, behind.shift()!, behind);
      else this.#keys.delete(key);
    }
    if (!input.foreignFailure) this.feed.acknowledge([entry], input);
  }

  #failed(task: Task, message: Delivery<T>, { error }: Thrown): void {
    const attempt = ++task.entry.failures;
    try {
      if (!(typeof this.#retry === "function" ? this.#retry(error, message, attempt) : this.#retry)) throw error;
      this.connection.warn(`the handler has failed for ${nameOf(message)}, in attempt ${attempt}`, error);
    } catch (error) {
      this.#failure ??= { error };
    }
    if (!this.#mayRetry(task)) return this.#giveUp([task]);
    this.#retryAt.set(task, performance.now() + Math.min(FIRST_RETRY_MS * 2 ** (attempt - 1), LONGEST_RETRY_MS));
  }
}

function keyOf({ track, data, contentAt }: Entry): string | undefined {
  const key = new RecordReader(data, contentAt).field();
  return key ? `${track.topic}/${track.partition}/${key.toString("latin1")}` : undefined;
}
