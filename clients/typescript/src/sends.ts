import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate } from "node:timers/promises";
import { ignore } from "./async.js";
import type { LogClusterError } from "./errors.js";

export const currentSends = new AsyncLocalStorage<JobSends>();

/** Unlike with a plain promise, `await` calls the `then` of a subclass. */
class Watched<T> extends Promise<T> {
  static override readonly [Symbol.species] = Promise;
  onAwait = ignore;
  override then: Promise<T>["then"] = (resolved, rejected) => {
    this.onAwait();
    return super.then(resolved, rejected);
  };
  /** Adding a callback, as for logging, is not awaiting. */
  override catch: Promise<T>["catch"] = (rejected) => watch(super.then(undefined, rejected), this.onAwait);
}

function watch<T>(promise: Promise<T>, onAwait: () => void): Promise<T> {
  return Object.assign(new Watched<T>((resolve, reject) => promise.then(resolve, reject)), { onAwait });
}

/** The sends of one job's handler. */
export class JobSends {
  readonly #pending = new Set<Promise<unknown>>();
  readonly #unseen = new Map<Promise<unknown>, { producer: object; error: LogClusterError }>();
  #state: "running" | "returned" | "finished" = "running";

  /** Calls the handler, waits for its sends, and rejects if one has failed without the handler seeing it. */
  async run(handler: () => unknown): Promise<void> {
    try {
      await currentSends.run(this, handler);
      this.#state = "returned";
      // The callbacks of one send can start another.
      while (this.#pending.size > 0) await Promise.all(this.#pending).then(() => setImmediate());
      this.report();
    } finally {
      this.#state = "finished"; // Timers that the handler has started keep its context.
    }
  }

  /** Throws an unseen failure of the producer, or of any, or else `error`. An unknown outcome takes precedence. */
  report(producer?: object, error?: LogClusterError): void {
    if (this.#state === "finished") return;
    for (const [send, failure] of this.#unseen) {
      if (producer && failure.producer !== producer) continue;
      if (!error || error.definite) error = failure.error;
      if (this.#state === "running") this.#unseen.delete(send);
    }
    if (error) throw error;
  }

  track<T>(producer: object, send: Promise<T>): Promise<T> {
    if (this.#state === "finished") return send;
    const done: Promise<unknown> = send
      .catch((error) => this.#unseen.set(send, { producer, error }))
      .then(() => this.#pending.delete(done));
    this.#pending.add(done);
    const watched = watch(send, () => void send.catch(() => this.#state === "running" && this.#unseen.delete(send)));
    watched.catch(ignore);
    return watched;
  }
}
