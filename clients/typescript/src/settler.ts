import { ReceiptOutcome } from "../build/logcluster/v1/leases.js";
import * as wire from "../build/logcluster/v1/messaging.js";
import { Queue } from "./collections.js";
import type { Connection } from "./connection.js";
import { failure, type LogClusterError, toError } from "./errors.js";
import { MiB } from "./records.js";

const CALLS_MAX = 2;
const ACTIONS_MAX = 1_000;

export type Settled = (error?: LogClusterError) => void;
type Waiting = { action: wire.ReceiptAction; callback: Settled; at: number };

export const expired = (cause?: unknown) => failure("LeaseExpired", "the lease has ended", { cause });

/** Lets the settlements and extensions of a worker share calls. */
export class Settler {
  readonly #waiting = new Queue<Waiting>();
  #calls = 0;
  #isScheduled = false;

  constructor(
    private readonly connection: Connection,
    private readonly source: Omit<wire.SettleRequest, "actions">,
  ) {}

  /** Calls back when the action is durable, or has failed. Actions can overtake each other. */
  add(action: wire.ReceiptAction, callback: Settled): void {
    this.#waiting.push({ action, callback, at: performance.now() });
    this.#schedule();
  }

  #schedule(): void {
    if (this.#isScheduled || this.#calls === CALLS_MAX || this.#waiting.length === 0) return;
    this.#isScheduled = true;
    setImmediate(() => {
      this.#isScheduled = false;
      while (this.#calls < CALLS_MAX && this.#waiting.length > 0) void this.#call(this.#take());
    });
  }

  #take(): Waiting[] {
    const taken = [];
    for (let size = 0; this.#waiting.length > 0 && taken.length < ACTIONS_MAX && size < MiB;) {
      const waiting = this.#waiting.shift()!;
      size += waiting.action.reason.length + waiting.action.traceback.length;
      taken.push(waiting);
    }
    return taken;
  }

  async #call(taken: Waiting[]): Promise<void> {
    const request = { ...this.source, actions: taken.map(({ action }) => action) };
    const deadline = taken.at(-1)!.at + this.connection.timeoutMs;
    this.#calls++;
    const errors = await this.connection
      .call(wire.MessagingServiceService.settle, () => request, { deadline })
      .then(
        ({ outcomes }) => request.actions.map(({ action }, index) => errorOf(action, outcomes[index])),
        (error) => Array<LogClusterError>(taken.length).fill(toError(error)),
      );
    this.#calls--;
    this.#schedule();
    for (const [index, { callback }] of taken.entries()) callback(errors[index]);
  }
}

function errorOf(action: wire.SettleAction, outcome: ReceiptOutcome | undefined): LogClusterError | undefined {
  if (outcome === ReceiptOutcome.RECEIPT_OUTCOME_DONE) return undefined;
  if (outcome === ReceiptOutcome.RECEIPT_OUTCOME_TOO_LONG) return failure("InvalidRequest", "too long a delay");
  const isExtension = action === wire.SettleAction.SETTLE_ACTION_EXTEND;
  return outcome === ReceiptOutcome.RECEIPT_OUTCOME_FINISHED && !isExtension ? undefined : expired();
}
