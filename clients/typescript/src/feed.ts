import type * as wire from "../build/logcluster/v1/messaging.js";
import { Condition, ignore, Pacer } from "./async.js";
import { Barrier } from "./collections.js";
import type { Attempt, Connection } from "./connection.js";
import { describe, type LogClusterError, toError } from "./errors.js";
import type { Input } from "./outputs.js";
import { STABLE_RESPONSES, Stream } from "./stream.js";
import { type Entry, Window } from "./window.js";

const KEEPALIVE_MS = 1_000;
/** Fewer finished bytes are left to the next tick. */
const BULK_BYTES = 256 * 1024;
export const GAP_FILLING_MS_MAX = 5_000;

/** What the feed needs to know about the application. */
export interface Reader {
  /** It could take another record now. */
  readonly wantsMore: boolean;
  /** It finishes records out of order. */
  readonly leavesGaps: boolean;
  onChange(): void;
}

/** Keeps a subscriber connected and its window filled, sends its acknowledgements, and answers recalls. */
export class Feed {
  readonly window = new Window();
  /** The acknowledgements that wait for sends. */
  readonly finishing = new Barrier();
  readonly changed = new Condition();
  readonly pacer = new Pacer();
  reader: Reader | undefined;
  /** The subscription cannot continue. */
  error: LogClusterError | undefined;
  /** A send has failed an acknowledgement. See {@link takeFailure}. */
  failure: LogClusterError | undefined;
  hasAcknowledged = false;
  readonly #stop = new AbortController();
  readonly #slowest = new Slowest();
  #stream: Stream | undefined;
  /** Only during a recall. */
  #recall: { fillGapsUntil: number } | undefined;
  #isBusy = false;
  #isAnswerScheduled = false;

  constructor(
    private readonly connection: Connection,
    private readonly options: wire.SubscribeOptions,
  ) {}

  get isRecalling(): boolean {
    return !!this.#recall;
  }

  /** Resolves when the broker has accepted the subscription. */
  async start(signal: AbortSignal): Promise<void> {
    await this.#connect((stream) => stream.responses > 0, signal);
    void this.#stayConnected();
  }

  /** The application can take records, so a stream that was opened during its work may join the group. */
  demand(): void {
    if (!this.#isBusy) return;
    this.#isBusy = false;
    this.#write();
  }

  /** Acknowledges those of the records that are open, once the sends of their input are stored. */
  acknowledge(entries: readonly Entry[], input: Input, now = performance.now()): void {
    this.noteDuration(input, now);
    if (input.hasNoSends) return this.#finish(entries, "open");
    const open = entries.filter(({ state }) => state === "open");
    const cohort = this.finishing.begin();
    for (const entry of open) entry.state = "finishing";
    input.whenStored((unsent) => {
      if (unsent?.isForeign) this.#repeat(open);
      else if (unsent) this.#fail(open, unsent.error);
      else this.#finish(open, "finishing");
      this.finishing.end(cohort);
    });
  }

  /** A transaction has committed the records. */
  committed(entries: readonly Entry[]): void {
    this.#finish(entries, "open");
  }

  noteDuration(input: Input, now: number): void {
    this.#slowest.add(now - input.openedAt, now);
  }

  /** Lets open records be handed out again. */
  giveBack(entries: readonly Entry[]): void {
    for (const entry of entries) {
      if (entry.state === "open") entry.state = entry.isDelivered && !this.#recall ? "waiting" : "dropped";
    }
    if (this.#recall) this.#dropForRecall();
    else this.window.requeue();
  }

  /** Lets the broker decide whether open records are delivered again. */
  rewind(entries: readonly Entry[]): void {
    for (const entry of entries) if (entry.state === "open") entry.state = "dropped";
    this.#stream?.end();
  }

  /** Returns the failure of an acknowledgement, and goes back to its record. `unfinished` ones after it follow it. */
  takeFailure(unfinished: readonly Entry[] = []): LogClusterError | undefined {
    const { failure } = this;
    if (!failure) return undefined;
    this.failure = undefined;
    const tracks = this.window.dropFromFailures();
    this.rewind(unfinished.filter(({ track }) => tracks.has(track)));
    return failure;
  }

  /** Sends what is acknowledged, without waiting for anything else. */
  flush(): void {
    this.#write();
  }

  /** Commits the acknowledged records, and leaves the group. */
  async close(): Promise<void> {
    await this.finishing.passed();
    this.#stop.abort();
    // With nothing to commit, leaving only saves the group a session timeout.
    const deadline = this.hasAcknowledged ? undefined : performance.now() + 1_000;
    const leave = (attempt: Attempt) => {
      const stream = this.#live(attempt);
      this.#write();
      return stream.leave(attempt.timeoutMs);
    };
    try {
      if (this.#stream && this.options.group) await this.connection.retry(leave, { deadline, isLasting: true });
    } catch (error) {
      const message = `the last commit is not confirmed: ${describe(error)}`;
      if (this.hasAcknowledged) throw toError(error, { message, definite: false });
    } finally {
      this.#stream?.end();
    }
    if (this.failure) throw this.failure;
  }

  async #stayConnected(): Promise<void> {
    const { signal } = this.#stop;
    // A stream that fails again at once stays in the retry loop, for its backoff and warnings.
    const isStable = (stream: Stream) => stream.responses >= STABLE_RESPONSES;
    try {
      for (;;) {
        const stream = this.#stream!;
        await stream.expect(() => false, signal).catch(ignore);
        if (stream.error && !this.connection.shouldRetry(stream.error)) throw stream.error;
        await this.#connect((stream) => stream.hasDelivered || isStable(stream), signal, Infinity);
      }
    } catch (error) {
      if (!signal.aborted) this.error = toError(error);
      this.#notify();
    }
  }

  #connect(isReady: (stream: Stream) => boolean, signal: AbortSignal, deadline?: number): Promise<void> {
    const open = (attempt: Attempt) => {
      const stream = this.#live(attempt);
      return stream.expect(() => isReady(stream), signal);
    };
    return this.connection.retry(open, { deadline, signal, isLasting: true });
  }

  #live(attempt: Attempt): Stream {
    if (this.#stream && !this.#stream.ended) return this.#stream;
    this.#stream = new Stream(attempt, {
      onResponse: (response) => this.#onResponse(response),
      onTick: () => this.#onTick(),
      onEnd: () => this.#goBack(),
    });
    this.#isBusy = this.#isOccupied() && !this.#stop.signal.aborted;
    this.#write(this.options);
    return this.#stream;
  }

  #isOccupied(): boolean {
    return !this.reader?.wantsMore && this.window.isHeld;
  }

  #onResponse({ positions, partitions, recall, recallMs }: wire.SubscribeResponse): void {
    this.window.place(positions);
    for (const records of partitions) this.window.deliver(records);
    if (recall) {
      this.#recall = { fillGapsUntil: performance.now() + Math.min(recallMs / 4, GAP_FILLING_MS_MAX) };
      this.#dropForRecall();
    }
    this.#notify();
  }

  #dropForRecall(): void {
    this.window.dropWaiting(!!this.reader?.leavesGaps && performance.now() < this.#recall!.fillGapsUntil);
    this.#answerSoon();
  }

  #onTick(): void {
    if (this.#recall && this.window.waitingBytes > 0) {
      this.#dropForRecall();
      this.#notify();
    }
    if (this.#isBusy && !this.#isOccupied()) this.demand();
    if (this.window.hasUnsent || performance.now() - this.#stream!.sentAt >= KEEPALIVE_MS) this.#write();
    this.#answerSoon();
  }

  #goBack(): void {
    this.#recall = undefined;
    this.window.goBack();
    this.#notify();
  }

  #finish(entries: readonly Entry[], from: Entry["state"]): void {
    const { window, options } = this;
    for (const entry of entries) {
      if (entry.state !== from) continue;
      window.finish(entry);
      this.hasAcknowledged = true;
    }
    const isBulk =
      window.unsentBytes >= BULK_BYTES || window.unsentCount >= (options.maxUnacknowledged / 4 || Infinity);
    if (isBulk && window.unsentBytes >= window.waitingBytes) {
      this.#write();
      this.pacer.endTurn();
    }
    this.#answerSoon();
  }

  #repeat(entries: readonly Entry[]): void {
    const finishing = entries.filter(({ state }) => state === "finishing");
    if (finishing.length === 0) return;
    for (const entry of finishing) entry.state = "open";
    this.giveBack(finishing);
    this.#answerSoon();
    this.#notify();
  }

  #fail(entries: readonly Entry[], error: LogClusterError): void {
    for (const entry of entries) {
      if (entry.state !== "finishing") continue;
      entry.state = "failed";
      this.failure ??= error;
    }
    this.#answerSoon();
    this.#notify();
  }

  #answerSoon(): void {
    if (!this.#recall || this.#isAnswerScheduled) return;
    this.#isAnswerScheduled = true;
    setImmediate(() => {
      this.#isAnswerScheduled = false;
      if (this.#recall && this.window.isSettled) this.#write();
    });
  }

  /** With options, it is the first message of a stream. */
  #write(options?: wire.SubscribeOptions): void {
    if (!this.#stream?.isWritable) return;
    const recalled = !!this.#recall && this.window.isSettled;
    const acknowledgements = this.window.takeAcknowledgements(!!options);
    this.#stream.write({ options, acknowledgements, recalled, slowestMs: this.#slowest.ms, isBusy: this.#isBusy });
    if (recalled) this.#goBack();
  }

  #notify(): void {
    this.changed.notify();
    this.reader?.onChange();
  }
}

/** The longest duration in this period and the previous one. A period has five minutes and five durations or more. */
class Slowest {
  #previousMs = 0;
  #currentMs = 0;
  #count = 0;
  #since = performance.now();

  get ms(): number {
    return Math.min(Math.ceil(Math.max(this.#previousMs, this.#currentMs)), 2 ** 31 - 1);
  }

  add(durationMs: number, now: number): void {
    if (++this.#count > 5 && now - this.#since > 300_000) {
      this.#previousMs = this.#currentMs;
      this.#currentMs = this.#count = 0;
      this.#since = now;
    }
    this.#currentMs = Math.max(this.#currentMs, durationMs);
  }
}
