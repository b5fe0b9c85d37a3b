import type { Abortable } from "node:events";
import * as wire from "../build/logcluster/v1/messaging.js";
import { ignore } from "./async.js";
import type { Codec } from "./codecs.js";
import { type Attempt, type Connection, unary } from "./connection.js";
import { failure } from "./errors.js";
import { encode, type RecordOptions } from "./records.js";

/** A record for a transaction. Create it with {@link output}. */
export type Output = { readonly topic: string; encode(): wire.OutgoingRecord };

/** Describes a record for `transact`. It is encoded there, so that a failure also withholds the input. */
export function output<T>(topic: string, codec: Codec<T>, value: NoInfer<T>, options: RecordOptions = {}): Output {
  return { topic, encode: () => encode(codec, value, options) };
}

type Inputs = Partial<Pick<wire.TransactRequest, "acknowledgements" | "receipts">>;

export async function transact(connection: Connection, inputs: Inputs, outputs: Output[], { signal }: Abortable = {}) {
  connection.checkOpen();
  const { transactionalIdPrefix } = connection.options;
  const request = wire.TransactRequest.create({ ...inputs, transactionalIdPrefix });
  for (const topic of new Set(outputs.map((each) => each.topic))) {
    const records = outputs.filter((each) => each.topic === topic).map((each) => each.encode());
    request.outputs.push({ topic, records });
  }
  // If the call fails, its token is never used again.
  request.token = connection.transactionTokens.pop() ?? request.token;
  const tryOnce = async (attempt: Attempt) => {
    const call = unary(wire.MessagingServiceService.transact, request, attempt);
    const response = await call.finally(() => (request.isRetry = true));
    if (response.outcome !== wire.TransactOutcome.TRANSACT_OUTCOME_REPEAT) return response;
    Object.assign(request, { token: response.token, isRetry: false });
    throw failure("RequestTimedOut", "no transaction has begun", {
      ...response.error,
      retriable: true,
      definite: true,
    });
  };
  const running = connection.retry(tryOnce, { signal });
  const closer = () => running.catch(ignore);
  connection.closers.add(closer);
  const { token, outcome, error } = await running.finally(() => connection.closers.delete(closer));
  connection.transactionTokens.push(token);
  if (outcome === wire.TransactOutcome.TRANSACT_OUTCOME_COMMITTED) return true;
  if (outcome === wire.TransactOutcome.TRANSACT_OUTCOME_INPUT_LOST) return false;
  const definite = outcome === wire.TransactOutcome.TRANSACT_OUTCOME_REFUSED;
  throw failure("UnknownServerError", `the transaction has the outcome ${outcome}`, { ...error, definite });
}
