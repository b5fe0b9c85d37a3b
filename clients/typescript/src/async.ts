export function ignore(): void {}

/** Marks a promise whose failure is also reported elsewhere, so that nobody has to await it. */
export function handled<T>(promise: Promise<T>): Promise<T> {
  promise.catch(ignore);
  return promise;
}

/** Thousands of sends can share a signal, but an EventTarget is slow with many listeners, and warns above ten. */
const abortListeners = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls `listener` when the signal aborts, or at once if it already has. */
export function onAbort(signal: AbortSignal | undefined, listener: () => void): Disposable {
  if (signal?.aborted) listener();
  if (!signal || signal.aborted) return { [Symbol.dispose]: ignore };
  const listeners = abortListeners.get(signal) ?? new Set();
  abortListeners.set(signal, listeners.add(listener));
  signal.addEventListener("abort", dispatchAbort);
  return {
    [Symbol.dispose]() {
      listeners.delete(listener);
      if (listeners.size === 0) signal.removeEventListener("abort", dispatchAbort);
    },
  };
}

function dispatchAbort(this: AbortSignal): void {
  for (const listener of abortListeners.get(this) ?? []) listener();
}

/** Waits for `promise`, or rejects with the signal's reason. The work behind the promise continues. */
export async function abortable<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  const result = new Deferred<T>();
  promise.then(result.resolve, result.reject);
  using _ = onAbort(signal, () => result.reject(signal?.reason));
  return await result.promise;
}

export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  const elapsed = new Deferred<void>();
  using _ = setTimeout(elapsed.resolve, ms);
  await abortable(elapsed.promise, signal);
}

/** `Promise.withResolvers`, which Node.js 20 lacks. */
export class Deferred<T> {
  resolve!: (value: T) => void;
  reject!: (reason: unknown) => void;
  readonly promise = new Promise<T>((resolve, reject) => {
    this.resolve = resolve;
    this.reject = reject;
  });
}

/** A condition variable. */
export class Condition {
  readonly #waiters = new Set<() => void>();

  notify(): void {
    for (const wake of this.#waiters) wake();
  }

  async wait(signal?: AbortSignal): Promise<void> {
    const { promise, resolve } = new Deferred<void>();
    this.#waiters.add(resolve);
    await abortable(promise, signal).finally(() => this.#waiters.delete(resolve));
  }

  async until(predicate: () => boolean, signal?: AbortSignal): Promise<void> {
    while (!predicate()) await this.wait(signal);
  }
}
