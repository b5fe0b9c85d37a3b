import { randomUUID } from "node:crypto";
import type { Abortable } from "node:events";
import type { RecordLease } from "../build/logcluster/v1/leases.js";
import * as wire from "../build/logcluster/v1/messaging.js";
import { abortable, Condition, onAbort, Pacer } from "./async.js";
import type { Codec } from "./codecs.js";
import { Barrier, Queue } from "./collections.js";
import { ATTEMPT_MS, type Connection, type Part, PROCESS } from "./connection.js";
import { checkOptions, failure, integer, type LogClusterError } from "./errors.js";
import { Handlers, type Thrown } from "./handlers.js";
import { type Job, Lease, type LeaseHost } from "./lease.js";
import { Input, type Unsent } from "./outputs.js";
import { Prefetch } from "./prefetch.js";
import { decodeValue, type Message, nameOf, type Place } from "./records.js";
import { Settler } from "./settler.js";
import { encodeOutputs, transact } from "./transactions.js";

const POLL_MS = 5_000;
const TICK_MS = 50;
const RECEIVE_MAX = 1_000;
const RECEIVES_MAX = 3;
const UNSETTLED_MAX = 5_000;
/** A job that has not started by then is released for other workers. */
const WAIT_MS_MAX = 1_000;
/** A younger Receive may be returning jobs, which would stay hidden if a stop cancelled it. */
const RECEIVE_GRACE_MS = 1_000;

/** `signal` stops the worker. Running handlers finish first. */
export interface WorkOptions extends Abortable {
  /** The workers of a group share the records of the topic. */
  group: string;
  /** How many handlers run at a time. The default is 1. */
  concurrency?: number | undefined;
  /** How long the jobs of a crashed worker stay hidden. The default is the queue's lock duration. */
  leaseMs?: number | undefined;
  /** A handler that runs longer is cancelled, and fails with `TimeLimitExceeded`. The queue can set a lower limit. */
  timeLimitMs?: number | undefined;
}

/** Returning acknowledges the job once its sends are stored. Throwing, or an unawaited send that fails, retries it. */
export type Handler<T> = (job: Job<T>) => unknown;

/** What the jobs of one response share. */
type Shipment = { at: number; limitMs: number; mayStart: boolean };
type Waiting = { lease: Lease; leased: RecordLease; shipment: Shipment };

/** Leases jobs, runs their handlers, and settles them. */
export class Worker<T> implements Part {
  readonly #source: { group: string; topic: string; worker: wire.WorkerInfo };
  readonly #leaseMs: number;
  readonly #limitMs: number;
  readonly #host: LeaseHost;
  readonly #handlers: Handlers<Job<T>>;
  readonly #prefetch: Prefetch;
  /** All that are not settled. */
  readonly #leases = new Set<Lease>();
  readonly #waiting = new Queue<Waiting>();
  /** The actions that the broker has not answered. An outcome that waits for sends is not among them. */
  readonly #actions = new Barrier();
  readonly #changed = new Condition();
  readonly #pacer = new Pacer();
  readonly #cancelReceives = new AbortController();
  /** The jobs that have ended, and are not settled. */
  #unsettled = 0;
  #receives = 0;
  #requested = 0;
  #requestedAt = 0;
  /** The latest response was full. */
  #hasBacklog = false;
  /** Responses whose jobs wait for earlier outcomes. */
  #heldBack = 0;
  #isPaused = false;
  #isStopping = false;
  #isAbandoned = false;
  #failure: Thrown | undefined;
  #timer: NodeJS.Timeout | undefined;

  constructor(
    private readonly connection: Connection,
    topic: string,
    private readonly codec: Codec<T>,
    private readonly options: WorkOptions,
    handler: Handler<T>,
  ) {
    checkOptions(options, ["group", "concurrency", "leaseMs", "timeLimitMs", "signal"]);
    const { group, concurrency = 1, leaseMs = 0, timeLimitMs } = options;
    // In JavaScript, passing `json` for `json()` would otherwise reject every job.
    if (!codec?.decode || !handler || !group) throw failure("InvalidConfig", "a codec, group and handler are required");
    integer("concurrency", concurrency, 1);
    this.#leaseMs = integer("leaseMs", leaseMs);
    this.#limitMs = timeLimitMs === undefined ? Infinity : integer("timeLimitMs", timeLimitMs, 1);
    const worker = { id: randomUUID(), process: PROCESS, concurrency, timeLimitMs: BigInt(timeLimitMs ?? 0) };
    this.#source = { group, topic, worker };
    this.#handlers = new Handlers(connection, concurrency, handler, () => this.#advance());
    this.#prefetch = new Prefetch(concurrency);
    const settler = new Settler(connection, this.#source);
    this.#host = {
      settle: (action, callback) => {
        const cohort = this.#actions.begin();
        settler.add(action, (error) => {
          this.#actions.end(cohort);
          callback(error);
        });
      },
      async transact(receipt, input, outputs, options) {
        const encoded = encodeOutputs(outputs, connection.options.propagator);
        if (!(await abortable(input.stored(), options?.signal))) return false;
        return transact(connection, { outputs: encoded, receipts: [{ group, topic, receipt }] }, options);
      },
    };
  }

  async run(): Promise<void> {
    this.connection.parts.add(this);
    this.#isStopping = !!this.options.signal?.aborted;
    using _ = onAbort(this.options.signal, () => this.#stop());
    this.#advance();
    await this.#ended();
    this.connection.parts.delete(this);
    if (this.#failure) throw this.#failure.error;
  }

  close(): Promise<void> {
    this.#stop();
    return this.#ended();
  }

  abandon(reason: LogClusterError): string | undefined {
    const count = this.#handlers.running.size + this.#unsettled;
    this.#isAbandoned = true;
    this.#stop();
    this.#cancelReceives.abort();
    this.#handlers.abandonAll(reason);
    return count > 0 ? `${count} jobs of ${this.#source.group}` : undefined;
  }

  #ended(): Promise<void> {
    return this.#changed.until(() => this.#isStopping && this.#receives === 0 && this.#leases.size === 0);
  }

  #stop(): void {
    this.#isStopping = true;
    this.#advance();
  }

  #advance(): void {
    if (this.#isStopping) {
      this.#releaseWaiting(Infinity);
      if (performance.now() >= this.#requestedAt + RECEIVE_GRACE_MS) this.#cancelReceives.abort();
      this.#changed.notify();
    } else if (this.#unsettled < UNSETTLED_MAX) {
      this.#startJobs();
      this.#requestJobs();
    }
    const needsTicks = this.#leases.size > 0 || (this.#isStopping && this.#receives > 0);
    if (needsTicks) this.#timer ??= setInterval(() => this.#tick(), TICK_MS);
    else this.#timer = void clearInterval(this.#timer);
  }

  #tick(): void {
    const now = performance.now();
    if (this.#releaseWaiting(now - WAIT_MS_MAX)) this.#prefetch.reset();
    this.#handlers.enforceLimits(now);
    for (const lease of this.#leases) lease.maintain(now);
    this.#advance();
  }

  #requestJobs(): void {
    const ahead = this.#prefetch.count;
    while (!this.#isStopping && this.#heldBack === 0) {
      const wanted = this.#handlers.free + ahead - this.#waiting.length - this.#requested;
      // Small calls cost the brokers as much as large ones, so wait until half of the prefetched jobs have started.
      const worthwhile = this.#receives === 0 ? Math.min(Math.max(1, ahead / 2), RECEIVE_MAX) : RECEIVE_MAX;
      if (wanted < worthwhile || this.#receives >= (this.#hasBacklog ? RECEIVES_MAX : 1)) return;
      void this.#receive(Math.min(wanted, RECEIVE_MAX));
    }
  }

  async #receive(maxRecords: number): Promise<void> {
    const { signal } = this.#cancelReceives;
    const poll = { ...this.#source, maxRecords, leaseMs: this.#leaseMs, attemptId: randomUUID() };
    const request = (isRetry: boolean) => ({ ...poll, isRetry, maxWaitMs: POLL_MS });
    const limits = { deadline: Infinity, attemptMs: ATTEMPT_MS + POLL_MS, isLasting: true, signal };
    this.#receives++;
    this.#requested += maxRecords;
    this.#requestedAt = performance.now();
    try {
      const response = await this.connection.call(wire.MessagingServiceService.receive, request, limits);
      this.#hasBacklog = response.leases.length === maxRecords;
      this.#accept(response);
    } catch (error) {
      if (!this.#isStopping) this.#failure = { error };
      this.#isStopping = true;
    }
    this.#receives--;
    this.#requested -= maxRecords;
    this.#advance();
  }

  #accept({ leases, leaseMs, timeLimitMs, mayPrefetch }: wire.ReceiveResponse): void {
    this.#prefetch.isAllowed = mayPrefetch;
    if (leases.length === 0) return;
    const limitMs = Math.min(this.#limitMs, Number(timeLimitMs) || Infinity);
    const shipment = { at: performance.now(), limitMs, mayStart: mayPrefetch };
    for (const leased of leases) {
      const lease = new Lease(this.#host, leased.receipt, leaseMs, shipment.at);
      this.#leases.add(lease);
      if (mayPrefetch || this.#waiting.length < this.#handlers.free) this.#waiting.push({ lease, leased, shipment });
      else this.#release(lease);
    }
    if (mayPrefetch) return;
    // These jobs may crash the process, which must not count against those that have ended.
    this.#heldBack++;
    this.#actions.after(() => {
      this.#heldBack--;
      shipment.mayStart = true;
    });
  }

  /** Returns whether there were any. */
  #releaseWaiting(receivedBefore: number): boolean {
    const count = this.#waiting.length;
    while (this.#waiting.first && this.#waiting.first.shipment.at < receivedBefore) {
      this.#release(this.#waiting.shift()!.lease);
    }
    return this.#waiting.length < count;
  }

  #release(lease: Lease): void {
    // If this fails, the job returns when its lease ends.
    lease.release(() => this.#forget(lease));
  }

  #forget(lease: Lease): void {
    this.#leases.delete(lease);
    this.#advance();
  }

  #startJobs(): void {
    while (!this.#isPaused && !this.#isStopping && this.#handlers.free > 0 && this.#waiting.first?.shipment.mayStart) {
      const now = performance.now();
      const pause = this.#pacer.pause(now);
      if (pause) return void this.#resumeAfter(pause);
      // After a blocked event loop, the job may belong to another worker by now.
      if (this.#releaseWaiting(now - WAIT_MS_MAX)) this.#prefetch.reset();
      else this.#start(this.#waiting.shift()!, now);
    }
  }

  async #resumeAfter(pause: Promise<void>): Promise<void> {
    this.#isPaused = true;
    await pause;
    this.#isPaused = false;
    this.#advance();
  }

  #start({ lease, leased, shipment }: Waiting, now: number): void {
    if (lease.isLost) return void this.#leases.delete(lease);
    const { offset, key = null, value = null, headers: pairs, timestampMs = -1 } = leased.record!;
    const place = { topic: this.#source.topic, partition: leased.partition, offset };
    let message: Message<T>;
    try {
      const headers = pairs.map(({ key, value }) => [key, value ?? null] as const);
      const { topic, partition } = place;
      const decoded = decodeValue(this.codec, value, place);
      message = { topic, partition, offset, key, value: decoded, headers, timestamp: Number(timestampMs) };
    } catch (error) {
      this.#warn(place, "has failed", error);
      return lease.reject(error, this.#expectOutcome(lease, place));
    }
    const input = new Input(this.connection.outputs, now);
    const onEnd = (thrown?: Thrown) => {
      this.#prefetch.finished(performance.now() - now, (key?.length ?? 0) + (value?.length ?? 0));
      if (thrown) this.#warn(place, "has failed", thrown.error);
      lease.finish(input, thrown, this.#expectOutcome(lease, place));
      this.#advance();
    };
    const job = lease.job(message, leased.deliveryCount, input);
    void this.#handlers.start({
      message: job,
      input,
      cancellation: lease.cancellation,
      limitMs: shipment.limitMs,
      onEnd,
    });
  }

  /** Returns the callback for the job's settlement. */
  #expectOutcome(lease: Lease, place: Place) {
    this.#unsettled++;
    return (error?: LogClusterError, unsent?: Unsent) => {
      if (unsent && !unsent.isForeign) this.#warn(place, "has failed", unsent.error);
      if (error) this.#warn(place, "may be delivered again", error);
      if (error && this.#isStopping && !this.#isAbandoned && error.name !== "LeaseExpired") this.#failure ??= { error };
      this.#unsettled--;
      this.#forget(lease);
    };
  }

  #warn(place: Place, event: string, cause: unknown): void {
    this.connection.warn(`the job at ${nameOf(place)} ${event}`, cause);
  }
}
