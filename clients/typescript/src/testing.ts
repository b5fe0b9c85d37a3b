// Messages and jobs for unit tests of handlers. They need no cluster.
import { SettleAction } from "../build/logcluster/v1/messaging.js";
import { bytes } from "./codecs.js";
import type { Delivery } from "./delivery.js";
import type { Thrown } from "./handlers.js";
import { Lease, type LeaseHost } from "./lease.js";
import { Input, Outputs } from "./outputs.js";
import { copied, draft, type Message, type RecordOptions } from "./records.js";
import { encodeOutputs, type Output } from "./transactions.js";
import type { Handler } from "./worker.js";

export interface TestFields extends Pick<RecordOptions, "key" | "headers" | "timestamp" | "partition"> {
  topic?: string | undefined;
  offset?: bigint | undefined;
  /** Becomes the `signal` of the message or job. */
  signal?: AbortSignal | undefined;
}

/** What has become of a job. */
export interface JobOutcome {
  outcome: "acknowledged" | "retried" | "rejected";
  /** As in a dead letter. For an error, it is `Class: message`. */
  reason: string;
  /** From `retry`. */
  delayMs: number | undefined;
  /** From `transact`. */
  outputs: Output[];
}

/** Returns a message as a subscription delivers it. `acknowledged` says whether `ack` has been called. */
export function testMessage<T>(value: T, fields: TestFields = {}): Delivery<T> & { readonly acknowledged: boolean } {
  const { signal = new AbortController().signal } = fields;
  const message = {
    ...toMessage(value, fields),
    signal,
    acknowledged: false,
    ack: (): void => void (message.acknowledged = true),
  };
  return message;
}

/** Runs a handler for one job, by the rules of a worker. An error of the handler becomes the outcome `retried`. */
export async function runJob<T>(
  handler: Handler<T>,
  value: NoInfer<T>,
  { deliveryCount = 1, ...fields }: TestFields & { deliveryCount?: number | undefined } = {},
): Promise<JobOutcome> {
  const result: JobOutcome = { outcome: "acknowledged", reason: "", delayMs: undefined, outputs: [] };
  const host: LeaseHost = {
    settle({ action, reason, delayMs }, callback) {
      if (action === SettleAction.SETTLE_ACTION_REJECT) Object.assign(result, { outcome: "rejected", reason });
      if (action === SettleAction.SETTLE_ACTION_RETRY) {
        Object.assign(result, {
          outcome: "retried",
          reason,
          delayMs: delayMs === undefined ? delayMs : Number(delayMs),
        });
      }
      queueMicrotask(callback);
    },
    async transact(_, input, outputs) {
      encodeOutputs(outputs);
      await input.stored();
      result.outputs = [...outputs];
      return true;
    },
  };
  const lease = new Lease(host, "", Infinity, 0);
  const input = new Input(new Outputs(), 0);
  const job = lease.job(toMessage(value, fields), deliveryCount, input);
  if (fields.signal) Object.defineProperty(job, "signal", { value: fields.signal });
  let thrown: Thrown | undefined;
  try {
    await input.run(() => handler(job));
  } catch (error) {
    thrown = { error };
  }
  input.returned();
  await new Promise((resolve) => lease.finish(input, thrown, resolve));
  return result;
}

function toMessage<T>(value: T, { topic = "test", offset = 0n, signal: _, ...options }: TestFields): Message<T> {
  const record = draft(bytes, Buffer.alloc(0), options);
  const { key, headers } = copied(record);
  const { partition = 0, timestamp = Date.now() } = record;
  return { topic, partition, offset, key, value, headers, timestamp };
}
