import { randomUUID } from "node:crypto";
import { setImmediate } from "node:timers/promises";
import type { ReceiptOutcome, RecordLease } from "../build/logcluster/v1/leases.js";
import {
  MessagingServiceService as Messaging,
  type ReceiptAction,
  type ReceiveResponse,
  type SettleResponse,
} from "../build/logcluster/v1/messaging.js";
import { Condition, ignore, onAbort } from "./async.js";
import type { Codec } from "./codecs.js";
import { ATTEMPT_MS, type Connection } from "./connection.js";
import { describe, failure, integer, nonEmpty, UndecodableRecordError } from "./errors.js";
import { type Job, Lease } from "./lease.js";
import { decode, type Message } from "./records.js";
import type { Claim, InputSource } from "./transactions.js";

const POLL_MS = 5_000;
/** A stopping worker waits this long for leases that are on their way, in order to release them. */
const STOP_GRACE_MS = 500;
const CALL_RECORDS_MAX = 1_000;

export interface WorkOptions {
  /** The workers of a group share the records of the topic. */
  group: string;
  /** How many handlers run at a time. The default is 1. */
  concurrency?: number | undefined;
  /** How long the jobs of a crashed worker stay hidden. The default is the queue's lock duration. */
  leaseMs?: number | undefined;
  /** Stops the worker. Running handlers finish first. */
  signal?: AbortSignal | undefined;
}

/** Returning acknowledges the job, and throwing retries it. A returned promise is awaited. */
export type Handler<T> = (job: Job<T>) => unknown;

export class Worker<T> implements InputSource {
  readonly done: Promise<void>;
  readonly #connection: Connection;
  readonly #queue: { group: string; topic: string };
  readonly #codec: Codec<T>;
  readonly #handler: Handler<T>;
  readonly #running = new Map<Message<unknown>, Lease>();
  readonly #changed = new Condition();
  readonly #receiving = new AbortController();
  readonly #settling = new AbortController();
  #nextSettle: { actions: ReceiptAction[]; response: Promise<SettleResponse> } | undefined;
  #leased = 0;
  #stopping = false;
  #stopFailure: unknown;

  constructor(connection: Connection, topic: string, codec: Codec<T>, options: WorkOptions, handler: Handler<T>) {
    if (typeof handler !== "function") throw failure("InvalidConfig", "the handler must be a function");
    this.#connection = connection;
    this.#queue = { group: nonEmpty("group", options.group), topic: nonEmpty("topic", topic) };
    this.#codec = codec;
    this.#handler = handler;
    this.done = this.#run(options);
  }

  claim(inputs: ReadonlySet<Message<unknown>>): Claim[] {
    return [...inputs].flatMap((input) => this.#running.get(input)?.claim() ?? []);
  }

  /** Stops the worker. Only `done` reports its failure. */
  [Symbol.asyncDispose](): Promise<void> {
    this.#stop();
    return this.done.catch(ignore);
  }

  #stop(): void {
    this.#stopping = true;
    setTimeout(() => this.#receiving.abort(), STOP_GRACE_MS).unref();
  }

  async #run({ concurrency = 1, leaseMs = 0, signal }: WorkOptions): Promise<void> {
    integer("concurrency", concurrency, 1);
    integer("leaseMs", leaseMs, 0);
    using _ = onAbort(signal, () => this.#stop());
    try {
      while (!this.#stopping) {
        const response = await this.#receive(Math.min(concurrency - this.#leased, CALL_RECORDS_MAX), leaseMs);
        for (const leased of response.leases) void this.#hold(leased, response.leaseMs);
        await this.#changed.until(() => this.#leased < concurrency);
      }
    } catch (error) {
      if (!this.#receiving.signal.aborted) throw error;
    } finally {
      this.#stopping = true;
      await this.#changed.until(() => this.#leased === 0);
      this.#settling.abort(); // Only extensions of lost leases can be left.
    }
    if (this.#stopFailure) throw this.#stopFailure;
  }

  #receive(maxRecords: number, leaseMs: number): Promise<ReceiveResponse> {
    const request = { ...this.#queue, maxRecords, leaseMs, maxWaitMs: POLL_MS, attemptId: randomUUID() };
    const options = { deadline: Infinity, attemptMs: ATTEMPT_MS + POLL_MS, signal: this.#receiving.signal };
    return this.#connection.call(Messaging.receive, ({ isRetry }) => ({ ...request, isRetry }), options);
  }

  async #hold(leased: RecordLease, leaseMs: number): Promise<void> {
    const lease = new Lease({ ...this.#queue, receipt: leased.receipt }, leaseMs, (action) => this.#settle(action));
    this.#leased++;
    try {
      await (this.#stopping ? lease.release() : this.#process(leased, lease));
    } catch (error) {
      this.#warn(leased, "may be delivered again", error);
      if (this.#stopping && !lease.isLost) this.#stopFailure ??= error;
    }
    this.#leased--;
    this.#changed.notify();
  }

  async #process(leased: RecordLease, lease: Lease): Promise<void> {
    const { partition, record, deliveryCount } = leased;
    const decoded = decode(this.#codec, { topic: this.#queue.topic, partition }, record!);
    if (decoded instanceof UndecodableRecordError) {
      this.#warn(leased, "is rejected", decoded);
      return lease.reject(String(decoded));
    }
    const job = lease.job(decoded, deliveryCount);
    let failureReason: string | undefined;
    this.#running.set(job, lease);
    try {
      await this.#handler(job);
    } catch (error) {
      this.#warn(leased, "has failed", error);
      // The name selects the queue's rule for this error.
      failureReason = error instanceof Error ? `${error.name}: ${error.message}` : describe(error);
    }
    this.#running.delete(job);
    await lease.finish(failureReason);
  }

  /** Actions in the same turn of the event loop share a call. */
  async #settle(action: ReceiptAction): Promise<ReceiptOutcome | undefined> {
    if (!this.#nextSettle || this.#nextSettle.actions.length === CALL_RECORDS_MAX) {
      const actions: ReceiptAction[] = [];
      const response = setImmediate().then(() => {
        this.#nextSettle = undefined;
        return this.#connection.call(Messaging.settle, () => ({ ...this.#queue, actions }), {
          signal: this.#settling.signal,
        });
      });
      this.#nextSettle = { actions, response };
    }
    const { actions, response } = this.#nextSettle;
    const index = actions.push(action) - 1;
    return (await response).outcomes[index];
  }

  #warn({ partition, record }: RecordLease, problem: string, cause: unknown): void {
    this.#connection.warn(`the job at offset ${record?.offset} of ${this.#queue.topic}-${partition} ${problem}`, cause);
  }
}
