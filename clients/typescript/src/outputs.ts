// An acknowledgement waits for the sends that were made while its input was open.
import { AsyncLocalStorage } from "node:async_hooks";
import { Barrier, type Cohort } from "./collections.js";
import type { LogClusterError } from "./errors.js";

/** Sockets and timers keep the context of the handler that has created them, so it is emptied afterwards. */
type HandlerContext = { input: Input | undefined };
const currentHandler = new AsyncLocalStorage<HandlerContext>();

/** One send, as far as acknowledgements are concerned. */
export interface Tracked {
  readonly error: LogClusterError | undefined;
  /** The application has received the failure, which is then its own to handle. */
  isTaken: boolean;
}

/** A send's place in {@link Outputs}. The owner is the input in whose handler's context it was made. */
export type Ticket = {
  readonly owner: Input | undefined;
  readonly number: number;
  readonly cohort: Cohort;
  readonly ownerCohort: Cohort | undefined;
};

/** Why an input is not acknowledged. Another handler's failure is no error: the input is only handled again. */
export type Unsent = { readonly error: LogClusterError; readonly isForeign: boolean };

/** A list that only open inputs refer to, so that older failures are collected. */
type Failure = { send?: Tracked; isOwned?: boolean; number: number; next?: Failure };

/** The input of the handler that is calling, unless that has been acknowledged. */
export function callingHandler(): Input | undefined {
  return currentHandler.getStore()?.input;
}

/** The name of the function that awaits each handler. A minifier leaves a string alone. */
const HANDLER_FRAME = "logcluster:handler";
const { [HANDLER_FRAME]: awaitHandler } = { [HANDLER_FRAME]: async (handler: () => unknown) => await handler() };

/**
 * Whether a running handler is waiting for the calling async function. An async stack trace follows only pending
 * promises, so it ends at a race that is over. Without such traces, the answer is no.
 */
export function isAwaitedByHandler(): boolean {
  if (!callingHandler()?.isRunning) return false;
  const { stackTraceLimit } = Error;
  Reflect.set(Error, "stackTraceLimit", Infinity);
  const stack = String(new Error().stack);
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  return stack.includes(HANDLER_FRAME) && !/Promise\.(any|allSettled)/.test(stack);
}

/** The sends of one client. Each counts for all open inputs, because a handler may send for another one. */
export class Outputs {
  readonly sends = new Barrier();
  count = 0;
  lastFailure: Failure = { number: -1 };

  begin(): Ticket {
    const owner = callingHandler();
    const ownerCohort = owner && (owner.sends ??= new Barrier()).begin();
    return { owner, number: this.count++, cohort: this.sends.begin(), ownerCohort };
  }

  end(ticket: Ticket, send: Tracked): void {
    if (!send.error) return this.#pass(ticket);
    const { owner, number } = ticket;
    if (owner) (owner.failures ??= []).push(send);
    this.lastFailure = this.lastFailure.next = { send, isOwned: !!owner, number };
    // A caller that is waiting gets the failure in the next turn, and may take it.
    setImmediate(() => setImmediate(() => this.#pass(ticket)));
  }

  #pass({ owner, cohort, ownerCohort }: Ticket): void {
    this.sends.end(cohort);
    owner?.sends!.end(ownerCohort!);
  }
}

/** A job, record or batch, from when the application gets it. */
export class Input {
  readonly openedAt: number;
  /** The sends of its handler. */
  sends: Barrier | undefined;
  /** Those of them that have failed. */
  failures: Tracked[] | undefined;
  /** Set once another handler's failure has prevented its acknowledgement. */
  foreignFailure: Unsent | undefined;
  readonly #outputs: Outputs;
  readonly #firstNumber: number;
  readonly #earlierFailure: Failure;
  #context: HandlerContext | undefined;
  #isRunning = false;

  constructor(outputs: Outputs, now: number) {
    this.openedAt = now;
    this.#outputs = outputs;
    this.#firstNumber = outputs.count;
    this.#earlierFailure = outputs.lastFailure;
  }

  get isRunning(): boolean {
    return this.#isRunning;
  }

  /** Whether an acknowledgement has nothing to wait for or to check. */
  get hasNoSends(): boolean {
    return this.#outputs.count === this.#firstNumber;
  }

  run(handler: () => unknown): Promise<unknown> {
    this.#isRunning = true;
    return currentHandler.run((this.#context = { input: this }), awaitHandler, handler);
  }

  /** The handler has succeeded. Until the acknowledgement, it owns the sends that its callbacks start. */
  returned(): void {
    this.#isRunning = false;
    if (!this.sends?.pending) this.disown();
  }

  /** Later sends in the handler's context are no longer its own. */
  disown(): void {
    this.#isRunning = false;
    if (this.#context) this.#context.input = undefined;
  }

  /** Calls back when the sends so far have ended, with a failure that the application has not taken. */
  whenStored(callback: (unsent?: Unsent) => void): void {
    if (this.sends?.pending) {
      // The callbacks of one send can start another.
      const again = () => (this.isRunning ? this.#awaitAll(callback) : this.whenStored(callback));
      this.sends.after(() => setImmediate(again));
    } else {
      if (!this.isRunning) this.disown();
      this.#awaitAll(callback);
    }
  }

  /** Like {@link whenStored}, but rejects with the failure, or returns `false` if that is another handler's. */
  async stored(): Promise<boolean> {
    const unsent = await new Promise<Unsent | undefined>((resolve) => this.whenStored(resolve));
    if (unsent && !unsent.isForeign) throw unsent.error;
    return !unsent;
  }

  #awaitAll(callback: (unsent?: Unsent) => void): void {
    const end = this.#outputs.count;
    if (end === this.#firstNumber) callback();
    else this.#outputs.sends.after(() => callback(this.#untakenFailure(end)));
  }

  #untakenFailure(end: number): Unsent | undefined {
    const own = this.failures?.find((send) => !send.isTaken);
    if (own) return { error: own.error!, isForeign: false };
    let foreign: Unsent | undefined;
    for (let failure = this.#earlierFailure.next; failure; failure = failure.next) {
      const { number, send, isOwned } = failure;
      if (number < this.#firstNumber || number >= end || send!.isTaken) continue;
      if (!isOwned || !this.#context) return { error: send!.error!, isForeign: false };
      foreign ??= { error: send!.error!, isForeign: true };
    }
    return (this.foreignFailure ??= foreign);
  }
}
