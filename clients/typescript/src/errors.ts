import { format } from "node:util";
import { isNativeError } from "node:util/types";
import type { ErrorDetail } from "../build/logcluster/v1/errors.js";

/** The errors that the library can raise by itself. */
const LOCAL = {
  AuthenticationFailed: { code: 58, retriable: false, definite: true },
  Disconnected: { code: 13, retriable: true, definite: false },
  InvalidConfig: { code: 40, retriable: false, definite: true },
  InvalidRecord: { code: 87, retriable: false, definite: true },
  InvalidRequest: { code: 42, retriable: false, definite: true },
  InvalidTimestamp: { code: 32, retriable: false, definite: true },
  LeaseExpired: { code: 1131, retriable: false, definite: true },
  MessageTooLarge: { code: 10, retriable: false, definite: true },
  Overloaded: { code: 89, retriable: true, definite: true },
  RequestTimedOut: { code: 7, retriable: true, definite: false },
  ShuttingDown: { code: 1001, retriable: false, definite: true },
  TimeLimitExceeded: { code: -1, retriable: false, definite: false },
  UndecodableRecord: { code: 1070, retriable: false, definite: true },
  UnknownServerError: { code: -1, retriable: false, definite: false },
  UnknownTopicOrPartition: { code: 3, retriable: true, definite: true },
  UnsupportedVersion: { code: 35, retriable: false, definite: true },
};

type Fields = Partial<ErrorDetail> & ErrorOptions;

/** An error from the cluster or the library. Distinguish errors by `name`, such as `"MessageTooLarge"`. */
export class LogClusterError extends Error {
  /** Kafka's error code, if there is one. */
  readonly code: number = -1;
  /** The same request may succeed later. The library has already retried it. */
  readonly retriable: boolean = false;
  /** The request has certainly had no effect. If false, its outcome is unknown. */
  readonly definite: boolean = false;
  /** What to do next. May be empty. */
  readonly hint: string = "";
  /** Details for programs, such as `topic`. */
  readonly facts: Readonly<Record<string, string>> = {};

  constructor({ message, refreshMetadata: _, ...fields }: Fields = {}) {
    super(message);
    Object.assign(this, fields);
  }
}

export function failure(name: keyof typeof LOCAL, message: string, more?: Fields): LogClusterError {
  return new LogClusterError({ name, message, ...LOCAL[name], ...more });
}

/** Returns a typed copy of anything that can be thrown. */
export function toError(cause: unknown, changes?: Fields): LogClusterError {
  if (cause instanceof LogClusterError) return new LogClusterError({ ...cause, message: cause.message, ...changes });
  return failure("UnknownServerError", describe(cause), { cause, ...changes });
}

/** An error becomes `Name: text`, which also selects a queue's rule for it. */
export const describe = (thrown: unknown) =>
  isError(thrown) ? `${classOf(thrown)}: ${thrown.message}` : format("%s", thrown);

const isError = (thrown: unknown): thrown is Error => thrown instanceof Error || isNativeError(thrown);

/** A subclass inherits the `name` of its parent, unless it sets one. */
function classOf(error: Error): string {
  const isNamed = Object.hasOwn(error, "name") || Object.hasOwn(Object.getPrototypeOf(error) ?? {}, "name");
  return (!isNamed && error.constructor?.name) || error.name;
}

/** The stacks of an error and its causes. Other properties are left out, because they can contain credentials. */
export function stackOf(thrown: unknown): string {
  const stacks = [];
  for (let error = thrown; isError(error) && stacks.length < 8; error = error.cause) {
    const frames = String(error.stack).match(/^ +at .*$/gm) ?? [];
    stacks.push([describe(error).slice(0, 1_000), ...frames].join("\n"));
  }
  return stacks.join("\nCaused by: ");
}

export const oldBroker = (sign: string) => failure("UnsupportedVersion", `${sign} (logcluster 0.15 is required)`);

/** The broker has already waited for a missing topic. */
export const shouldRetry = (error: LogClusterError) => error.retriable && !error.name.startsWith("UnknownTopic");

/** JavaScript would silently ignore an option such as `groupId`. */
export function checkOptions(options: object, known: string[]): void {
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown) throw failure("InvalidConfig", `unknown option "${unknown}"; the options are ${known.join(", ")}`);
}

export function integer(name: string, value: number, min = 0, max = 2 ** 31 - 1): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw failure("InvalidConfig", `${name} must be an integer from ${min} to ${max}, not ${value}`);
}

/** Computed times often have fractions, which are rounded up. */
export function int64(name: string, value: number | bigint | Date | undefined): bigint | undefined {
  return value === undefined ? value : BigInt(integer(name, Math.ceil(Number(value)), 0, Number.MAX_SAFE_INTEGER));
}
