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
}

/** The sends of one job's handler. */
export class JobSends {
  readonly #pending = new Set<Promise<unknown>>();
  readonly #unseen = new Map<Promise<unknown>, LogClusterError>();
  #state: "running" | "returned" | "finished" = "running";

  /** Calls the handler, waits for its sends, and rejects if one has failed without the handler seeing it. */
  async run(handler: () => unknown): Promise<void> {
    try {
      await currentSends.run(this, handler);
      this.#state = "returned";
      // The callbacks of one send can start another.
      while (this.#pending.size > 0) await Promise.all(this.#pending).then(() => setImmediate());
      this.check();
    } finally {
      this.#state = "finished"; // Timers that the handler has started keep its context.
    }
  }

  /** Throws an unseen failure, preferably one with an unknown outcome. */
  check(): void {
    const errors = [...this.#unseen.values()];
    if (errors[0] && this.#state !== "finished") throw errors.find(({ definite }) => !definite) ?? errors[0];
  }

  track<T>(send: Promise<T>): Promise<T> {
    if (this.#state === "finished") return send;
    const done: Promise<unknown> = send
      .catch((error) => this.#unseen.set(send, error))
      .then(() => this.#pending.delete(done));
    this.#pending.add(done);
    const watched = new Watched<T>((resolve, reject) => send.then(resolve, reject));
    watched.catch(ignore);
    watched.onAwait = () => void send.catch(() => this.#state === "running" && this.#unseen.delete(send));
    return watched;
  }
}
