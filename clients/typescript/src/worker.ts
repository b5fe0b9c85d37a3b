import { randomUUID } from "node:crypto";
import type { Abortable } from "node:events";
import type { RecordLease } from "../build/logcluster/v1/leases.js";
import { MessagingServiceService as Messaging } from "../build/logcluster/v1/messaging.js";
import { Condition, onAbort } from "./async.js";
import type { Codec } from "./codecs.js";
import { ATTEMPT_MS, type Connection } from "./connection.js";
import { describe, failure, integer, toError } from "./errors.js";
import { Lease } from "./lease.js";
import { decode, type Message } from "./records.js";
import { JobSends } from "./sends.js";

const POLL_MS = 5_000;

/** `signal` stops the worker. Running handlers finish first. */
export interface WorkOptions extends Abortable {
  /** The workers of a group share the records of the topic. */
  group: string;
  /** How many handlers run at a time. The default is 1. */
  concurrency?: number | undefined;
  /** How long the jobs of a crashed worker stay hidden. The default is the queue's lock duration. */
  leaseMs?: number | undefined;
}

/** A record of a queue. `deliveryCount` starts at 1. */
export type Job<T> = Message<T> & Lease & { readonly deliveryCount: number };
/** Returning acknowledges the job once its sends are stored. Throwing, or an unawaited send that fails, retries it. */
export type Handler<T> = (job: Job<T>) => unknown;
type Work<T> = WorkOptions & { topic: string; codec: Codec<T>; handler: Handler<T> };

export async function work<T>(connection: Connection, options: Work<T>): Promise<void> {
  const { group, topic, codec, handler, concurrency = 1, leaseMs = 0 } = options;
  // In JavaScript, passing `json` for `json()` would otherwise reject every job.
  if (!codec?.decode || !handler || !group) throw failure("InvalidConfig", "a codec, group and handler are required");
  const poll = { group, topic, leaseMs: integer("leaseMs", leaseMs), maxWaitMs: POLL_MS };
  let free = integer("concurrency", concurrency, 1);
  let stopFailure: unknown;
  const changed = new Condition();
  const stop = new AbortController();
  const limits = { deadline: Infinity, attemptMs: ATTEMPT_MS + POLL_MS, signal: stop.signal };

  async function run({ receipt, partition, record, deliveryCount }: RecordLease, durationMs: number): Promise<void> {
    free--;
    const lease = new Lease(connection, { group, topic, receipt }, durationMs);
    const name = `the job at offset ${record?.offset} of ${topic}-${partition}`;
    let message, reason;
    try {
      message = decode(codec, topic, partition, record!);
      const job = Object.assign(lease, message, { deliveryCount });
      await new JobSends().run(() => handler(job));
    } catch (error) {
      connection.warn(`${name} has failed`, error);
      reason = describe(error);
      if (!message) void lease.reject(reason);
    }
    await lease.finish(reason).catch((error) => {
      connection.warn(`${name} may be delivered again`, error);
      if (stop.signal.aborted && toError(error).name !== "LeaseExpired") stopFailure ??= error;
    });
    free++;
    changed.notify();
  }

  function close(): Promise<void> {
    stop.abort();
    return changed.until(() => !connection.closers.has(close));
  }

  connection.closers.add(close);
  using _ = onAbort(options.signal, close);
  try {
    while (!stop.signal.aborted) {
      const request = { ...poll, maxRecords: Math.min(free, 1_000), attemptId: randomUUID() };
      const response = await connection.call(Messaging.receive, (isRetry) => ({ ...request, isRetry }), limits);
      for (const leased of response.leases) void run(leased, response.leaseMs);
      await changed.until(() => free > 0);
    }
  } catch (error) {
    if (!stop.signal.aborted) stopFailure = error;
  }
  await changed.until(() => free === concurrency);
  connection.closers.delete(close);
  changed.notify();
  if (stopFailure) throw stopFailure;
}
