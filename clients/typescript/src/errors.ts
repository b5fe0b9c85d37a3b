import { format } from "node:util";
import type { Message } from "./records.js";

/** The errors that the library can raise by itself. */
const LOCAL = {
  AuthenticationFailed: { code: 58, retriable: false, definite: true },
  BrokerNotAvailable: { code: 8, retriable: true, definite: true },
  Disconnected: { code: 13, retriable: true, definite: false },
  InvalidConfig: { code: 40, retriable: false, definite: true },
  InvalidRecord: { code: 87, retriable: false, definite: true },
  InvalidRequest: { code: 42, retriable: false, definite: true },
  LeaseExpired: { code: 1131, retriable: false, definite: true },
  MessageTooLarge: { code: 10, retriable: false, definite: true },
  RequestTimedOut: { code: 7, retriable: true, definite: false },
  ShuttingDown: { code: 1001, retriable: false, definite: true },
  TlsHandshakeFailed: { code: 1008, retriable: true, definite: true },
  UndecodableRecord: { code: 1070, retriable: false, definite: true },
  UnknownServerError: { code: -1, retriable: false, definite: false },
  UnsupportedVersion: { code: 35, retriable: false, definite: true },
} as const;

/** The common error names. Brokers can send others. */
export type ErrorName =
  | keyof typeof LOCAL
  | "GroupAuthorizationFailed"
  | "LimitExceeded"
  | "NotEnoughReplicas"
  | "OffsetOutOfRange"
  | "Overloaded"
  | "TopicAuthorizationFailed"
  | "TransactionalIdAuthorizationFailed"
  | "UnknownTopicOrPartition"
  | (string & {});

type ErrorFields = Pick<LogClusterError, "name" | "code" | "message" | "retriable" | "definite"> &
  Partial<Pick<LogClusterError, "hint" | "facts">> & { cause?: unknown };

/** An error from the cluster or the library. Distinguish errors by `name`. */
export class LogClusterError extends Error {
  override readonly name: ErrorName;
  /** Kafka's error code, if there is one. */
  readonly code: number;
  /** The same request may succeed later. The library has already retried it. */
  readonly retriable: boolean;
  /** The request has certainly had no effect. If false, its outcome is unknown. */
  readonly definite: boolean;
  /** What to do next. May be empty. */
  readonly hint: string;
  /** Details for programs, such as `topic`. */
  readonly facts: Readonly<Record<string, string>>;

  constructor({ name, code, message, retriable, definite, hint = "", facts = {}, cause }: ErrorFields) {
    super(message, cause === undefined ? {} : { cause });
    this.name = name;
    this.code = code;
    this.retriable = retriable;
    this.definite = definite;
    this.hint = hint;
    this.facts = facts;
  }
}

/** The codec has refused a record. `cause` is the codec's error. */
export class UndecodableRecordError extends LogClusterError {
  /** The record with its raw value. */
  readonly record: Message<Buffer | null>;

  constructor(record: Message<Buffer | null>, cause: unknown) {
    const { topic, partition, offset } = record;
    super({
      ...LOCAL.UndecodableRecord,
      name: "UndecodableRecord",
      message: `cannot decode offset ${offset} of ${topic}-${partition}: ${describe(cause)}`,
      hint: "Use a codec that accepts the record. A subscription can skip it with `onUndecodable` or `ack()`.",
      facts: { topic, partition: String(partition), offset: String(offset) },
      cause,
    });
    this.record = record;
  }
}

export function failure(name: keyof typeof LOCAL, message: string, more?: Partial<ErrorFields>): LogClusterError {
  return new LogClusterError({ name, message, ...LOCAL[name], ...more });
}

export function closed(what: string): LogClusterError {
  return failure("ShuttingDown", `the ${what} is closed`);
}

export function amended(error: LogClusterError, changes: Partial<ErrorFields>): LogClusterError {
  return new LogClusterError({ ...error, message: error.message, cause: error.cause, ...changes });
}

export function toError(cause: unknown): LogClusterError {
  return cause instanceof LogClusterError ? cause : failure("UnknownServerError", describe(cause), { cause });
}

/** Returns a text for anything that can be thrown. */
export function describe(thrown: unknown): string {
  return thrown instanceof Error ? String(thrown.message) : format("%s", thrown);
}

export function integer(name: string, value: number, min: number, max = 2 ** 31 - 1): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw failure("InvalidConfig", `${name} must be an integer from ${min} to ${max}, not ${value}`);
}

/** Validates a duration or a Unix time. Computed ones often have fractions, which are rounded up. */
export function milliseconds(name: string, value: number | Date): bigint {
  return BigInt(integer(name, Math.ceil(Number(value)), 0, Number.MAX_SAFE_INTEGER));
}

export function nonEmpty(name: string, value: string): string {
  if (typeof value === "string" && value !== "") return value;
  throw failure("InvalidConfig", `${name} must be a non-empty string`);
}
