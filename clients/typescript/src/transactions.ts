import type { Abortable } from "node:events";
import * as wire from "../build/logcluster/v1/messaging.js";
import { ignore } from "./async.js";
import type { Codec } from "./codecs.js";
import { type Attempt, type Connection, unary } from "./connection.js";
import { failure } from "./errors.js";
import { copied, draft, type RecordOptions } from "./records.js";
import type { Propagator } from "./tracing.js";

/** A record for a transaction. Create it with {@link output}. */
export interface Output<T = unknown> {
  readonly topic: string;
  readonly codec: Codec<T>;
  readonly value: T;
  readonly options: RecordOptions;
}

/** Describes a record for `transact`. It is encoded there, so that a failure also withholds the input. */
export function output<T>(topic: string, codec: Codec<T>, value: NoInfer<T>, options: RecordOptions = {}): Output<T> {
  return { topic, codec, value, options };
}

export function encodeOutputs(outputs: Output[], propagator?: Propagator): wire.TopicRecords[] {
  const topics = new Map<string, wire.TopicRecords>();
  for (const { topic, codec, value, options } of outputs) {
    const record = draft(codec, value, options, propagator);
    if (record.messageId) throw failure("InvalidRequest", "a record in a transaction cannot have a `messageId`");
    const content = copied(record);
    if (!topics.has(topic)) topics.set(topic, { topic, records: [] });
    topics.get(topic)!.records.push({
      key: content.key ?? undefined,
      value: content.value ?? undefined,
      headers: content.headers.map(([key, data]) => ({ key, value: data ?? undefined })),
      timestampMs: record.timestamp === undefined ? undefined : BigInt(record.timestamp),
      partition: record.partition,
      deliverAtMs: BigInt(record.deliverAt),
    });
  }
  return [...topics.values()];
}

type Contents = Partial<Pick<wire.TransactRequest, "outputs" | "acknowledgements" | "receipts">>;

/** Returns `false` if an input is lost. */
export async function transact(connection: Connection, contents: Contents, { signal }: Abortable = {}) {
  connection.checkOpen();
  const { transactionalIdPrefix } = connection.options;
  const request = { ...wire.TransactRequest.create({ transactionalIdPrefix }), ...contents };
  let hasToken = false;
  const tryOnce = async (attempt: Attempt) => {
    // A call that waits for a slot needs no token yet. If the call fails, its token is never used again.
    if (!hasToken) request.token = connection.transactionTokens.pop() ?? request.token;
    hasToken = true;
    const call = unary(wire.MessagingServiceService.transact, request, attempt);
    const response = await call.finally(() => (request.isRetry = true));
    if (response.outcome !== wire.TransactOutcome.TRANSACT_OUTCOME_REPEAT) {
      connection.transactionTokens.push(response.token);
      return response;
    }
    Object.assign(request, { token: response.token, isRetry: false });
    throw failure("RequestTimedOut", "no transaction has begun", {
      ...response.error,
      retriable: true,
      definite: true,
    });
  };
  const running = connection.retry(tryOnce, { signal });
  const part = { close: () => running.catch(ignore), abandon: () => "a transaction" };
  connection.parts.add(part);
  const { outcome, error } = await running.finally(() => connection.parts.delete(part));
  if (outcome === wire.TransactOutcome.TRANSACT_OUTCOME_COMMITTED) return true;
  if (outcome === wire.TransactOutcome.TRANSACT_OUTCOME_INPUT_LOST) return false;
  const definite = outcome === wire.TransactOutcome.TRANSACT_OUTCOME_REFUSED;
  throw failure("UnknownServerError", `the transaction has the outcome ${outcome}`, { ...error, definite });
}
