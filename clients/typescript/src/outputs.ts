// An acknowledgement waits for the sends that were made while its input was open.
import { AsyncLocalStorage } from "node:async_hooks";
import { ignore } from "./async.js";
import { Barrier, type Cohort } from "./collections.js";
import type { LogClusterError } from "./errors.js";

/** Sockets and timers keep the context of the handler that has created them, so it is emptied afterwards. */
type HandlerContext = { input: Input | undefined };
const currentHandler = new AsyncLocalStorage<HandlerContext>();

/** One send, as far as acknowledgements are concerned. */
export interface Tracked {
  readonly error: LogClusterError | undefined;
  /** The application has waited for the result, so a failure is its own to handle. */
  isTaken: boolean;
}

/** A send's place in {@link Outputs}. */
export type Ticket = { readonly owner: Input | undefined; readonly number: number; readonly cohort: Cohort };

/** A list that only open inputs refer to, so that older failures are collected. */
type Failure = { send?: Tracked; number: number; next?: Failure };

/** The input of the handler that is calling, unless that has been acknowledged. */
export function callingHandler(): Input | undefined {
  return currentHandler.getStore()?.input;
}

/** The sends of one client. Those that no handler owns are numbered, and count for all open inputs. */
export class Outputs {
  readonly unowned = new Barrier();
  count = 0;
  lastFailure: Failure = { number: -1 };

  begin(): Ticket {
    const owner = callingHandler();
    if (owner) return { owner, number: -1, cohort: (owner.sends ??= new Barrier()).begin() };
    return { owner, number: this.count++, cohort: this.unowned.begin() };
  }

  end({ owner, number, cohort }: Ticket, send: Tracked): void {
    if (send.error && owner) owner.noteFailure(send);
    else if (send.error && !send.isTaken) this.lastFailure = this.lastFailure.next = { send, number };
    (owner?.sends ?? this.unowned).end(cohort);
  }
}

/** A job, record or batch, from when the application gets it. */
export class Input {
  readonly openedAt: number;
  /** The sends of its handler. */
  sends: Barrier | undefined;
  /** Those of them that have failed. */
  failures: Tracked[] | undefined;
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
    return !this.sends && this.#outputs.count === this.#firstNumber;
  }

  run<R>(handler: () => R): R {
    this.#isRunning = true;
    return currentHandler.run((this.#context = { input: this }), handler);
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

  noteFailure(send: Tracked): void {
    // A handler that has returned was not waiting, as after `Promise.race`.
    send.isTaken &&= this.isRunning;
    (this.failures ??= []).push(send);
  }

  /** Calls back when the sends so far have ended, with a failure that the application has not taken. */
  whenStored(callback: (error?: LogClusterError) => void): void {
    if (this.sends?.pending) {
      // The callbacks of one send can start another.
      const again = () => (this.isRunning ? this.#awaitUnowned(callback) : this.whenStored(callback));
      this.sends.after(() => setImmediate(again));
    } else {
      if (!this.isRunning) this.disown();
      this.#awaitUnowned(callback);
    }
  }

  /** Like {@link whenStored}, but rejects with the failure. */
  stored(): Promise<void> {
    return new Promise((resolve, reject) => this.whenStored((error) => (error ? reject(error) : resolve())));
  }

  #awaitUnowned(callback: (error?: LogClusterError) => void): void {
    const end = this.#outputs.count;
    if (end === this.#firstNumber) callback(this.#untakenFailure(end));
    else this.#outputs.unowned.after(() => callback(this.#untakenFailure(end)));
  }

  #untakenFailure(end: number): LogClusterError | undefined {
    const own = this.failures?.find((send) => !send.isTaken);
    if (own) return own.error;
    for (let failure = this.#earlierFailure.next; failure; failure = failure.next) {
      const { number, send } = failure;
      if (number >= this.#firstNumber && number < end && !send!.isTaken) return send!.error;
    }
    return undefined;
  }
}

/** A promise that knows whether it is awaited. With a native one, `await` does not call `then`. */
export abstract class Watched<T> implements Promise<T> {
  declare readonly [Symbol.toStringTag]: string;

  protected abstract promise(): Promise<T>;
  protected abstract onAwait(): void;

  then<A = T, B = never>(
    resolved?: ((value: T) => A | PromiseLike<A>) | null,
    rejected?: ((reason: any) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    if (!rejected) return this.#derive(this.promise().then(resolved));
    this.onAwait();
    return this.promise().then(resolved, rejected);
  }

  /** Adding a callback, as for logging, is not awaiting. Awaiting the returned promise is. */
  catch<B = never>(rejected?: ((reason: any) => B | PromiseLike<B>) | null): Promise<T | B> {
    return this.#derive(this.promise().catch(rejected));
  }

  finally(callback?: (() => void) | null): Promise<T> {
    return this.#derive(this.promise().finally(callback));
  }

  #derive<R>(promise: Promise<R>): Promise<R> {
    return new Derived(promise, () => this.onAwait());
  }
}
Object.setPrototypeOf(Watched.prototype, Promise.prototype);

class Derived<T> extends Watched<T> {
  constructor(
    private readonly derived: Promise<T>,
    protected readonly onAwait = ignore,
  ) {
    super();
  }

  protected promise(): Promise<T> {
    return this.derived;
  }
}
