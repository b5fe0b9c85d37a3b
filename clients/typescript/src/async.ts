import { addAbortListener, EventEmitter, once } from "node:events";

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
export async function abortable(promise: Promise<unknown>, signal: AbortSignal | undefined): Promise<void> {
  let abort = ignore;
  using _ = onAbort(signal, () => abort());
  await Promise.race([promise, new Promise((_, reject) => (abort = () => reject(signal?.reason)))]);
}

/** A condition variable. */
export class Condition {
  readonly #events = new EventEmitter().setMaxListeners(0);
  readonly notify = () => this.#events.emit("change");

  async until(predicate: () => boolean, signal?: AbortSignal): Promise<void> {
    while (!predicate()) await once(this.#events, "change", { signal }).catch(() => signal?.throwIfAborted());
  }
}
