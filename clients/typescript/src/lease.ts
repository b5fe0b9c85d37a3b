import type { Abortable } from "node:events";
import { ReceiptOutcome } from "../build/logcluster/v1/leases.js";
import * as wire from "../build/logcluster/v1/messaging.js";
import { handled, ignore } from "./async.js";
import type { Connection } from "./connection.js";
import { describe, failure, int64, integer } from "./errors.js";
import { type Output, transact } from "./transactions.js";

const expired = (cause?: unknown) => failure("LeaseExpired", "the lease has ended", { cause });
const alreadySettled = () => handled(Promise.reject(failure("InvalidRequest", "the job is already settled")));

/**
 * Keeps one record leased until it is settled. The first outcome wins, also over the result of the handler.
 * The methods resolve when their effect is durable, and reject with `LeaseExpired` if the lease is lost.
 */
export class Lease {
  readonly #lost = new AbortController();
  /** Aborts if the lease is lost. Another worker may then have the record. */
  readonly signal: AbortSignal = this.#lost.signal;
  readonly #connection: Connection;
  readonly #receipt: wire.QueueReceipt;
  readonly #leaseMs: number;
  #expiresAt = 0;
  #timer: NodeJS.Timeout | undefined;
  /** Other actions wait for it, so that it cannot overtake them. */
  #extension: Promise<void> = Promise.resolve();
  #outcome: Promise<void> | undefined;
  #failure: string | undefined;

  /** @internal */
  constructor(connection: Connection, receipt: wire.QueueReceipt, leaseMs: number) {
    this.#connection = connection;
    this.#receipt = receipt;
    this.#leaseMs = leaseMs;
    this.#schedule(leaseMs);
  }

  /** Finishes the job. */
  readonly ack = () => this.#end(wire.SettleAction.SETTLE_ACTION_ACKNOWLEDGE);

  /** Counts a failure. The job returns after `delayMs`, by default after the queue's backoff. */
  readonly retry = ({ delayMs, reason }: { delayMs?: number | undefined; reason?: string | undefined } = {}) =>
    this.#end(wire.SettleAction.SETTLE_ACTION_RETRY, reason, int64("delayMs", delayMs));

  /** Gives up on the job. It becomes a dead letter if the queue has them. */
  readonly reject = (reason?: string) => this.#end(wire.SettleAction.SETTLE_ACTION_REJECT, reason);

  /** Lets the lease last this long from now, up to 12 hours. Needed only before blocking the event loop. */
  readonly extend = (durationMs: number): Promise<void> =>
    this.#outcome ? alreadySettled() : this.#extend(integer("durationMs", Math.ceil(durationMs), 1, 12 * 3_600_000));

  /**
   * Writes the outputs and acknowledges the job: all of it, or nothing.
   *
   * @returns `false` if the lease is lost. After that or an error, the job is retried unless the handler settles it.
   */
  readonly transact = (outputs: Output[], options?: Abortable): Promise<boolean> => {
    if (this.#outcome) return alreadySettled();
    const result = transact(this.#connection, { receipts: [this.#receipt] }, outputs, options);
    const fail = (error: unknown) => {
      this.#outcome = undefined;
      this.#failure = describe(error);
    };
    this.#outcome = result.then((committed) => (committed ? undefined : fail(expired())), fail);
    return result;
  };

  /** @internal Settles the record after its handler has ended, unless the handler has done so. */
  async finish(reason?: string): Promise<void> {
    try {
      await this.#outcome;
      if (this.#outcome) return await this.#outcome;
      // A handler that returns after its signal has aborted may not have done its work.
      this.signal.throwIfAborted();
      reason ??= this.#failure;
      await (reason === undefined ? this.ack() : this.retry({ reason }));
    } finally {
      await this.#stopExtending();
    }
  }

  #end(action: wire.SettleAction, reason = "", delayMs?: bigint): Promise<void> {
    if (this.#outcome) return alreadySettled();
    const settlement = { action, delayMs, reason: describe(reason).slice(0, 1_000) };
    return (this.#outcome = handled(this.#stopExtending().then(() => this.#settle(settlement))));
  }

  #stopExtending(): Promise<void> {
    return this.#extension.catch(ignore).then(() => clearTimeout(this.#timer));
  }

  #extend(durationMs: number): Promise<void> {
    const extension = { action: wire.SettleAction.SETTLE_ACTION_EXTEND, delayMs: BigInt(durationMs), reason: "" };
    this.#extension = this.#stopExtending()
      .then(() => this.#settle(extension, this.#expiresAt))
      .then(() => this.#schedule(durationMs));
    // The job's own transaction may have finished the record.
    this.#extension.catch((cause) => (this.#outcome ? undefined : this.#lost.abort(expired(cause))));
    return this.#extension;
  }

  #schedule(durationMs: number): void {
    this.#expiresAt = performance.now() + durationMs;
    // An automatic extension must not shorten an explicit one.
    const delayMs = durationMs - (2 / 3) * Math.min(durationMs, this.#leaseMs);
    this.#timer = setTimeout(() => this.#extend(this.#leaseMs), delayMs);
  }

  async #settle(settlement: Omit<wire.ReceiptAction, "receipt">, deadline?: number): Promise<void> {
    const { group, topic, receipt } = this.#receipt;
    const request = () => ({ group, topic, actions: [{ receipt, ...settlement }] });
    const { outcomes } = await this.#connection.call(wire.MessagingServiceService.settle, request, { deadline });
    const isExtension = settlement.action === wire.SettleAction.SETTLE_ACTION_EXTEND;
    if (outcomes[0] === ReceiptOutcome.RECEIPT_OUTCOME_FINISHED && !isExtension) return;
    if (outcomes[0] === ReceiptOutcome.RECEIPT_OUTCOME_TOO_LONG) throw failure("InvalidRequest", "too long a delay");
    if (outcomes[0] !== ReceiptOutcome.RECEIPT_OUTCOME_DONE) throw expired();
  }
}
