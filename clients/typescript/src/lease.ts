import { ReceiptOutcome } from "../build/logcluster/v1/leases.js";
import { type QueueReceipt, type ReceiptAction, SettleAction } from "../build/logcluster/v1/messaging.js";
import { Deferred, handled, ignore } from "./async.js";
import { describe, failure, integer, milliseconds } from "./errors.js";
import type { Message } from "./records.js";
import type { Claim, Outcome } from "./transactions.js";

const {
  SETTLE_ACTION_ACKNOWLEDGE: ACKNOWLEDGE,
  SETTLE_ACTION_RETRY: RETRY,
  SETTLE_ACTION_REJECT: REJECT,
  SETTLE_ACTION_EXTEND: EXTEND,
  SETTLE_ACTION_RELEASE: RELEASE,
} = SettleAction;
const {
  RECEIPT_OUTCOME_DONE: DONE,
  RECEIPT_OUTCOME_FINISHED: FINISHED,
  RECEIPT_OUTCOME_TOO_LONG: TOO_LONG,
} = ReceiptOutcome;
const REASON_LENGTH_MAX = 1_000;

/**
 * A record of a queue. `ack`, `retry` and `reject` override the result of the handler. They resolve when
 * their effect is durable, and reject with `LeaseExpired` if the worker no longer holds the record.
 */
export interface Job<T> extends Message<T> {
  /** 1 for the first delivery. */
  readonly deliveryCount: number;
  /** Aborts if the lease is lost. Another worker may then have the record. */
  readonly signal: AbortSignal;
  /** Finishes the job. */
  ack(): Promise<void>;
  /** Counts a failure. The job returns after `delayMs`, by default after the queue's backoff. */
  retry(options?: { delayMs?: number | undefined; reason?: string | undefined }): Promise<void>;
  /** Gives up on the job. It becomes a dead letter if the queue has them. */
  reject(reason?: string): Promise<void>;
  /** Lets the lease last this long from now. Needed only before blocking the event loop. */
  extend(durationMs: number): Promise<void>;
}

type Settle = (action: ReceiptAction) => Promise<ReceiptOutcome | undefined>;

/** Keeps one record leased until it is settled. */
export class Lease {
  readonly #receipt: QueueReceipt;
  readonly #leaseMs: number;
  readonly #settle: Settle;
  readonly #lost = new AbortController();
  #timers: NodeJS.Timeout[] = [];
  #lastAction: Promise<unknown> = Promise.resolve();
  #settlement: Promise<void> | undefined;
  #transaction: Promise<void> | undefined;
  #outcome: Outcome | undefined;
  #extensions = 0;

  constructor(receipt: QueueReceipt, leaseMs: number, settle: Settle) {
    this.#receipt = receipt;
    this.#leaseMs = leaseMs;
    this.#settle = settle;
    this.#schedule(leaseMs);
  }

  get isLost(): boolean {
    return this.#lost.signal.aborted;
  }

  job<T>(message: Message<T>, deliveryCount: number): Job<T> {
    return {
      ...message,
      deliveryCount,
      signal: this.#lost.signal,
      ack: () => this.#end(ACKNOWLEDGE),
      retry: ({ delayMs, reason } = {}) =>
        this.#end(RETRY, reason, delayMs === undefined ? undefined : milliseconds("delayMs", delayMs)),
      reject: (reason) => this.reject(reason),
      extend: (durationMs) => handled(this.#extend(integer("durationMs", Math.ceil(durationMs), 1))),
    };
  }

  reject(reason?: string): Promise<void> {
    return this.#end(REJECT, reason);
  }

  release(): Promise<void> {
    return this.#end(RELEASE);
  }

  /** Settles the record after its handler has ended, unless the handler has done so. */
  async finish(failureReason?: string): Promise<void> {
    while (this.#transaction) await this.#transaction;
    if (this.#settlement) return this.#settlement;
    // A handler that returns after its signal has aborted may not have done its work.
    this.#lost.signal.throwIfAborted();
    if (failureReason === undefined && !this.#outcome) return this.#end(ACKNOWLEDGE);
    return this.#end(RETRY, failureReason ?? "the transaction has not committed");
  }

  claim(): Claim[] {
    if (this.#settlement || this.#transaction) return [];
    const { promise, resolve } = new Deferred<void>();
    this.#transaction = promise;
    const end = (outcome: Outcome) => {
      this.#transaction = undefined;
      this.#outcome = outcome;
      if (outcome === "committed") {
        this.#settlement ??= promise;
        this.#unschedule();
      }
      resolve();
    };
    return [{ count: 1, isLost: this.#outcome === "lost", receipts: [this.#receipt], end }];
  }

  #end(action: SettleAction, reason = "", delayMs?: bigint): Promise<void> {
    if (this.#settlement) return handled(Promise.reject(failure("InvalidRequest", "the job is already settled")));
    this.#unschedule();
    this.#settlement = this.#send(action, delayMs, describe(reason).slice(0, REASON_LENGTH_MAX)).then((outcome) => {
      if (outcome !== DONE && outcome !== FINISHED) throw outcome === TOO_LONG ? tooLong() : this.#lose();
    });
    return handled(this.#settlement);
  }

  async #extend(durationMs: number): Promise<void> {
    if (this.#settlement) throw failure("InvalidRequest", "the job is already settled");
    this.#lost.signal.throwIfAborted();
    this.#extensions++;
    const outcome = await this.#send(EXTEND, BigInt(durationMs)).finally(() => this.#extensions--);
    if (outcome === TOO_LONG) throw tooLong();
    if (this.#settlement) return;
    if (outcome === DONE && !this.isLost) this.#schedule(durationMs);
    // The job's own transaction may have finished the record.
    else if (!this.#transaction) throw this.#lose();
  }

  /** Sends one action at a time, so that an extension cannot overtake a later action. */
  #send(action: SettleAction, delayMs?: bigint, reason = ""): ReturnType<Settle> {
    const outcome = this.#lastAction.then(() =>
      this.#settle({ receipt: this.#receipt.receipt, action, delayMs, reason }),
    );
    this.#lastAction = outcome.catch(ignore);
    return outcome;
  }

  #schedule(remainingMs: number): void {
    // An automatic extension must not shorten an explicit one, whether that is confirmed or in flight.
    const renewInMs = remainingMs - (2 / 3) * Math.min(remainingMs, this.#leaseMs);
    const renew = () => {
      if (this.#extensions === 0) this.#extend(this.#leaseMs).catch(ignore);
    };
    this.#unschedule();
    this.#timers = [setInterval(renew, renewInMs), setTimeout(() => this.#lose(), remainingMs)];
  }

  #unschedule(): void {
    for (const timer of this.#timers) clearTimeout(timer);
  }

  #lose(): unknown {
    this.#unschedule();
    this.#lost.abort(failure("LeaseExpired", "the lease has ended, and another worker may have the record"));
    return this.#lost.signal.reason;
  }
}

function tooLong(): Error {
  return failure("InvalidRequest", "a lease cannot last longer than 12 hours");
}
