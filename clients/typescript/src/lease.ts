import type { Abortable } from "node:events";
import * as wire from "../build/logcluster/v1/messaging.js";
import { Cancellation, handled, ignore } from "./async.js";
import { describe, failure, int64, integer, type LogClusterError, stackOf, toError } from "./errors.js";
import type { Thrown } from "./handlers.js";
import type { Input, Unsent } from "./outputs.js";
import type { Message } from "./records.js";
import { expired, type Settled } from "./settler.js";
import type { Output } from "./transactions.js";

const { SETTLE_ACTION_ACKNOWLEDGE, SETTLE_ACTION_EXTEND, SETTLE_ACTION_REJECT } = wire.SettleAction;
const { SETTLE_ACTION_RELEASE, SETTLE_ACTION_RETRY } = wire.SettleAction;
/** An extension that is late, as after a blocked event loop, can still succeed. */
const LATE_EXTENSION_MS = 1_000;

/**
 * A record of a queue. The first outcome wins, also over the result of the handler. The methods resolve when their
 * effect is durable, and reject with `LeaseExpired` if the lease is lost.
 */
export interface Job<T> extends Message<T> {
  /** Starts at 1. */
  readonly deliveryCount: number;
  /** Aborts if the lease is lost, or the time limit or the time for closing is over. */
  readonly signal: AbortSignal;
  /** Finishes the job, once its sends are stored. If one has failed, this rejects, and the job returns. */
  readonly ack: () => Promise<void>;
  /** Counts a failure. The job returns after `delayMs`, by default after the queue's backoff. */
  readonly retry: (options?: { delayMs?: number | undefined; reason?: string | undefined }) => Promise<void>;
  /** Gives up on the job. It becomes a dead letter if the queue has them. */
  readonly reject: (reason?: string) => Promise<void>;
  /** Lets the lease last this long from now, up to 12 hours. Needed only before blocking the event loop. */
  readonly extend: (durationMs: number) => Promise<void>;
  /**
   * Writes the outputs and acknowledges the job: all of it, or nothing.
   *
   * @returns `false` if the lease is lost, or another handler's send has failed. After that or an error, the job
   * returns unless the handler settles it.
   */
  readonly transact: (outputs: Output[], options?: Abortable) => Promise<boolean>;
}

/** What a lease needs from its queue. */
export interface LeaseHost {
  settle(action: wire.ReceiptAction, callback: Settled): void;
  /** Encodes the outputs at once, and commits when the input's sends are stored. */
  transact(receipt: string, input: Input, outputs: Output[], options?: Abortable): Promise<boolean>;
}

type Action = Partial<wire.ReceiptAction> & Pick<wire.ReceiptAction, "action">;

const alreadySettled = () => handled(Promise.reject(failure("InvalidRequest", "the job is already settled")));
const because = (error: unknown) => ({
  reason: describe(error).slice(0, 1_000),
  traceback: stackOf(error).slice(0, 8_192),
});

/** Keeps one record leased until it is settled. */
export class Lease {
  readonly cancellation = new Cancellation();
  #extendAt = 0;
  #expiresAt = 0;
  /** The extension in flight. Other actions wait for it, so that it cannot overtake them. */
  #extension: { done: Promise<void>; end: Settled } | undefined;
  #isLost = false;
  /** The last action is on its way, so the lease needs no more extensions. */
  #isEnding = false;
  /** The outcome that the handler has chosen. A transaction that fails withdraws it. */
  #chosen: Promise<void> | undefined;
  #failedTransaction: Thrown | undefined;
  #isFinished = false;

  constructor(
    private readonly host: LeaseHost,
    private readonly receipt: string,
    private readonly leaseMs: number,
    now: number,
  ) {
    this.#renewed(now, leaseMs);
  }

  get isLost(): boolean {
    return this.#isLost;
  }

  /** Called periodically. */
  maintain(now: number): void {
    if (this.#extension && now > this.#expiresAt) this.#extension.end(expired());
    else if (now >= this.#extendAt && !(this.#extension || this.#isEnding || this.#isLost))
      void this.#extend(this.leaseMs);
  }

  job<T>(message: Message<T>, deliveryCount: number, input: Input): Job<T> {
    const { topic, partition, offset, key, value, headers, timestamp } = message;
    const job = new LeasedJob(this.cancellation) as LeasedJob & Job<T>;
    const actions: Omit<Job<T>, keyof Message<T> | "deliveryCount" | "signal"> = {
      ack: () => this.#acknowledgeExplicitly(input),
      retry: ({ delayMs, reason = "" } = {}) => {
        const action = { action: SETTLE_ACTION_RETRY, delayMs: int64("delayMs", delayMs), ...because(reason) };
        return this.#choose((done) => this.#end(action, done));
      },
      reject: (reason = "") => this.#choose((done) => this.reject(reason, done)),
      extend: (durationMs) => this.#extendExplicitly(durationMs),
      transact: (outputs, options) => this.#transact(input, outputs, options),
    };
    return Object.assign(job, { topic, partition, offset, key, value, headers, timestamp, deliveryCount }, actions);
  }

  release(callback: Settled): void {
    this.#end({ action: SETTLE_ACTION_RELEASE }, callback);
  }

  reject(reason: unknown, callback: Settled): void {
    this.#end({ action: SETTLE_ACTION_REJECT, ...because(reason) }, callback);
  }

  /** Settles the record after its handler has ended, unless the handler has done so. */
  finish(input: Input, thrown: Thrown | undefined, callback: Finished): void {
    const chosen = this.#chosen;
    if (chosen) {
      const resume = () => (this.#chosen === chosen ? callback() : this.finish(input, thrown, callback));
      return void chosen.then(resume, (error) => callback(toError(error))).finally(() => input.disown());
    }
    this.#isFinished = true;
    if (!input.foreignFailure) thrown ??= this.#failedTransaction;
    // A handler that returns after its signal has aborted may not have done its work.
    if (!thrown && !this.#isLost) return this.#acknowledge(input, callback);
    input.disown();
    if (this.#isLost) callback(expired());
    else this.#end({ action: SETTLE_ACTION_RETRY, ...because(thrown!.error) }, callback);
  }

  #choose(settle: (done: Settled) => void): Promise<void> {
    if (this.#chosen || this.#isFinished) return alreadySettled();
    const chosen = new Promise<void>((resolve, reject) => settle((error) => (error ? reject(error) : resolve())));
    return (this.#chosen = handled(chosen));
  }

  #acknowledgeExplicitly(input: Input): Promise<void> {
    let sendFailure: LogClusterError | undefined;
    const settled = this.#choose((done) =>
      this.#acknowledge(input, (error, unsent) => {
        sendFailure = unsent?.error;
        done(error);
      }),
    );
    return handled(settled.then(() => sendFailure && Promise.reject(sendFailure)));
  }

  #acknowledge(input: Input, callback: Finished): void {
    input.whenStored((unsent) => {
      const done: Settled = (error) => callback(error, unsent);
      if (unsent?.isForeign) this.release(done);
      else if (unsent) this.#end({ action: SETTLE_ACTION_RETRY, ...because(unsent.error) }, done);
      else this.#end({ action: SETTLE_ACTION_ACKNOWLEDGE }, callback);
    });
  }

  #transact(input: Input, outputs: Output[], options: Abortable | undefined): Promise<boolean> {
    if (this.#chosen || this.#isFinished) return alreadySettled();
    const result = this.host.transact(this.receipt, input, outputs, options);
    const withdraw = (error: unknown) => {
      this.#chosen = undefined;
      this.#failedTransaction = { error };
    };
    this.#chosen = result.then(
      (committed) => (committed ? void (this.#isEnding = true) : withdraw(expired())),
      withdraw,
    );
    return result;
  }

  #end(action: Action, callback: Settled): void {
    this.#isEnding = true;
    if (this.#extension) void this.#extension.done.catch(ignore).then(() => this.#end(action, callback));
    else this.#settle(action, callback);
  }

  #settle({ action, delayMs, reason = "", traceback = "" }: Action, callback: Settled): void {
    this.host.settle({ receipt: this.receipt, action, delayMs, reason, traceback }, callback);
  }

  #extendExplicitly(durationMs: number): Promise<void> {
    if (this.#chosen || this.#isFinished) return alreadySettled();
    const checkedMs = integer("durationMs", Math.ceil(durationMs), 1, 12 * 3_600_000);
    if (!this.#extension) return this.#extend(checkedMs);
    return handled(this.#extension.done.catch(ignore).then(() => this.#extendExplicitly(checkedMs)));
  }

  #extend(durationMs: number): Promise<void> {
    const startedAt = performance.now();
    let end: Settled = ignore;
    const done = new Promise<void>((resolve, reject) => {
      end = (error) => {
        if (this.#extension?.end !== end) return;
        this.#extension = undefined;
        if (!error) return resolve(this.#renewed(startedAt, durationMs));
        this.#extendAt = Infinity;
        // The job's own transaction may have finished the record.
        if (!this.#chosen) this.#lose(error);
        reject(error);
      };
    });
    this.#extension = { done: handled(done), end };
    this.#expiresAt = Math.max(this.#expiresAt, startedAt + LATE_EXTENSION_MS);
    this.#settle({ action: SETTLE_ACTION_EXTEND, delayMs: BigInt(durationMs) }, end);
    return done;
  }

  #lose(cause: LogClusterError): void {
    this.#isLost = true;
    this.cancellation.abort(expired(cause));
  }

  #renewed(at: number, durationMs: number): void {
    this.#expiresAt = at + durationMs;
    // An automatic extension must not shorten an explicit one.
    this.#extendAt = this.#expiresAt - (2 / 3) * Math.min(durationMs, this.leaseMs);
  }
}

/** `error`: the settlement has failed. `unsent`: a send has failed, so the job is not acknowledged. */
type Finished = (error?: LogClusterError, unsent?: Unsent) => void;

class LeasedJob {
  readonly #cancellation: Cancellation;

  constructor(cancellation: Cancellation) {
    this.#cancellation = cancellation;
  }

  get signal(): AbortSignal {
    return this.#cancellation.signal;
  }
}
