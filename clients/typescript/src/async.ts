import { addAbortListener } from "node:events";
import { setImmediate } from "node:timers/promises";

export function ignore(): void {}

/** Marks a promise whose failure is also reported elsewhere, so that nobody has to await it. */
export function handled<T>(promise: Promise<T>): Promise<T> {
  promise.catch(ignore);
  return promise;
}

/** Calls `listener` when the signal aborts, or soon if it already has. */
export const onAbort = (signal: AbortSignal | undefined, listener: () => void) =>
  signal && addAbortListener(signal, listener);

/** Waits for the promise until the signal aborts. */
export async function abortable<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  let abort = ignore;
  using _ = onAbort(signal, () => abort());
  return await Promise.race([promise, new Promise<never>((_, reject) => (abort = () => reject(signal?.reason)))]);
}

/** Waits for the promise until the signal aborts or the time is over. */
export async function within<T>(promise: Promise<T>, timeoutMs: number, signal?: AbortSignal): Promise<T> {
  let giveUp = ignore;
  const overdue = new Promise<never>((_, reject) => (giveUp = () => reject("it has not returned in time")));
  using _ = setTimeout(giveUp, timeoutMs);
  return await abortable(Promise.race([promise, overdue]), signal);
}

/** A condition variable. */
export class Condition {
  readonly #waiters = new Set<() => void>();

  readonly notify = (): void => {
    if (this.#waiters.size === 0) return;
    for (const wake of this.#waiters) wake();
    this.#waiters.clear();
  };

  async until(predicate: () => boolean, signal?: AbortSignal): Promise<void> {
    while (!predicate()) {
      signal?.throwIfAborted();
      let wake = ignore;
      using _ = onAbort(signal, () => wake());
      await new Promise<void>((resolve) => this.#waiters.add((wake = resolve)));
      this.#waiters.delete(wake);
    }
  }
}

/** An `AbortController` that is created only if somebody asks for its signal, because that is slow. */
export class Cancellation {
  reason: Error | undefined;
  #controller: AbortController | undefined;

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.reason) this.#controller.abort(this.reason);
    return this.#controller.signal;
  }

  abort(reason: Error): void {
    this.reason ??= reason;
    this.#controller?.abort(reason);
  }
}

const TURN_MS = 10;

/** Awaiting work that is already there does not run the event loop, which I/O and timers need. */
export class Pacer {
  #dueAt = 0;
  #pause: Promise<void> | undefined;

  /** Returns a promise to wait for, if the caller has used up its turn. */
  pause(now = performance.now()): Promise<void> | undefined {
    if (now < this.#dueAt) return undefined;
    return (this.#pause ??= setImmediate().then(() => {
      this.#pause = undefined;
      this.#dueAt = performance.now() + TURN_MS;
    }));
  }

  endTurn(): void {
    this.#dueAt = 0;
  }
}
