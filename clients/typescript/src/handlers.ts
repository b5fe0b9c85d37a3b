import type { Cancellation } from "./async.js";
import type { Connection } from "./connection.js";
import { failure } from "./errors.js";
import type { Input } from "./outputs.js";
import { type Message, nameOf } from "./records.js";
import { inContext } from "./tracing.js";

/** So many handlers that ignore their cancellation give up their slots. They still hold memory. */
const ABANDONED_MIN = 100;

/** Anything can be thrown, including `undefined`. */
export type Thrown = { error: unknown };

/** One call of a handler. */
export interface Run<M> {
  readonly message: M;
  readonly input: Input;
  readonly cancellation: Cancellation;
  /** Infinite without a limit. */
  readonly limitMs: number;
  /** Called once: when the handler ends, or when it is given up. */
  onEnd(thrown?: Thrown): void;
}

/** Runs handlers in a limited number of slots, and enforces their time limits. */
export class Handlers<M extends Message<unknown>> {
  readonly running = new Set<Run<M>>();
  #abandoned = 0;

  constructor(
    private readonly connection: Connection,
    private readonly concurrency: number,
    private readonly handler: (message: M) => unknown,
    /** An abandoned handler has ended, which may have freed a slot. */
    private readonly onLateEnd: () => void,
  ) {}

  get free(): number {
    return this.concurrency - this.running.size - Math.max(0, this.#abandoned - this.#abandonedMax);
  }

  get #abandonedMax(): number {
    return Math.max(ABANDONED_MIN, this.concurrency);
  }

  async start(run: Run<M>): Promise<void> {
    const { message, input } = run;
    const { handler } = this;
    let thrown: Thrown | undefined;
    this.running.add(run);
    try {
      // `run` turns a throw into a rejection, so that `onEnd` is never called from within `start`.
      await input.run(() => inContext(this.connection.options.propagator, message, () => handler(message)));
    } catch (error) {
      thrown = { error };
    }
    if (this.running.has(run)) return this.#end(run, thrown);
    this.#abandoned--;
    this.onLateEnd();
  }

  enforceLimits(now: number): void {
    for (const run of this.running) {
      if (now - run.input.openedAt < run.limitMs) continue;
      this.#abandon(run, failure("TimeLimitExceeded", `the handler ran for more than ${run.limitMs} ms`));
      if (this.#abandoned > this.#abandonedMax) {
        const context = `${nameOf(run.message)} keeps its slot, because ${this.#abandoned} handlers ignore their signal`;
        this.connection.warn(context, run.cancellation.reason);
      }
    }
  }

  abandonAll(reason: Error): void {
    for (const run of [...this.running]) this.#abandon(run, reason);
  }

  #abandon(run: Run<M>, error: Error): void {
    this.#abandoned++;
    run.input.disown();
    this.running.delete(run);
    run.onEnd({ error });
    run.cancellation.abort(error);
  }

  #end(run: Run<M>, thrown: Thrown | undefined): void {
    this.running.delete(run);
    if (thrown) run.input.disown();
    else run.input.returned();
    run.onEnd(thrown);
  }
}
