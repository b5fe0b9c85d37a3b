import { isUint8Array } from "node:util/types";
import { type Codec, toBuffer } from "./codecs.js";
import { checkOptions, describe, failure, int64, integer } from "./errors.js";
import { inject, type Propagator } from "./tracing.js";

export const MiB = 2 ** 20;
export const MESSAGE_ID_HEADER = "logcluster.message_id";
const OPTIONS = ["key", "headers", "timestamp", "partition", "delayMs", "priority", "ttlMs", "messageId"];

/** Strings are stored as UTF-8. */
type Data = string | Uint8Array | null;

export interface RecordOptions {
  /** Records with the same key go to the same partition, and keep their order. */
  key?: Data | undefined;
  /** An object, or name-value pairs. */
  headers?: Readonly<Record<string, Data>> | Iterable<readonly [string, Data]> | undefined;
  /** A date, or Unix time in milliseconds. The default is the broker's time. */
  timestamp?: Date | number | undefined;
  /** By default, the key decides. */
  partition?: number | undefined;
  /** From 0 to 255. A queue with `queue.priority.max` delivers the highest first. */
  priority?: number | undefined;
  /** The record is not delivered later than this after the call or, if it is delayed, after its delay. */
  ttlMs?: number | undefined;
}

export interface SendOptions extends RecordOptions {
  /** The record enters the topic that long after the call. */
  delayMs?: number | undefined;
  /** The record is not stored if its partition has stored this ID within the topic's `message.deduplication.ms`. */
  messageId?: string | undefined;
}

/** A received record. */
export interface Message<T> {
  readonly topic: string;
  readonly partition: number;
  readonly offset: bigint;
  readonly key: Buffer | null;
  readonly value: T;
  /** A name can occur several times. For lookups, use `new Map(headers)`. */
  readonly headers: readonly (readonly [name: string, value: Buffer | null])[];
  /** Unix time in milliseconds. */
  readonly timestamp: number;
}

export type Header<D = Uint8Array> = readonly [name: string, value: D | null];
export type Content<D = Uint8Array> = { key: D | null; value: D | null; headers: Header<D>[] };

/** A valid record. Its bytes may still belong to the caller. */
export interface Draft extends Content {
  timestamp: number | undefined;
  partition: number | undefined;
  /** 0 without a delay. */
  deliverAt: number;
  messageId: Uint8Array | undefined;
}

/** Validates all fields, so that a record cannot fail a shared call. */
export function draft<T>(codec: Codec<T>, value: T, options: SendOptions, propagator?: Propagator): Draft {
  let record: Draft;
  try {
    checkOptions(options, OPTIONS);
    const { key = null, headers, timestamp, partition, delayMs = 0 } = options;
    record = {
      key: toBytes(key),
      value: toBytes(codec.encode(value)),
      headers: headers === undefined ? [] : toHeaders(headers),
      timestamp: timestamp === undefined ? undefined : Number(int64("timestamp", timestamp)),
      partition: partition === undefined ? undefined : integer("partition", partition),
      deliverAt: delayMs === 0 ? 0 : Date.now() + Number(int64("delayMs", delayMs)),
      messageId: undefined,
    };
    if (propagator) inject(propagator, record.headers);
  } catch (cause) {
    throw failure("InvalidRecord", `cannot encode the record: ${describe(cause)}`, { cause });
  }
  if (record.deliverAt && record.timestamp !== undefined) {
    throw failure("InvalidTimestamp", "a delayed record cannot have a timestamp, because that is its delivery time");
  }
  if (options.ttlMs !== undefined) addExpiry(record, options.ttlMs);
  if (options.priority !== undefined) addPriority(record, options.priority);
  if (options.messageId !== undefined) addMessageId(record, options.messageId);
  if (record.headers.length > 1_000) throw failure("InvalidRecord", "a record can have at most 1,000 headers");
  return record;
}

function toHeaders(headers: NonNullable<RecordOptions["headers"]>): Header[] {
  const pairs = Symbol.iterator in headers ? [...headers] : Object.entries(headers);
  if (!pairs.every(Array.isArray)) throw new TypeError("headers must be an object, or name-value pairs");
  return pairs.map(([name, data]) => [String(name), toBytes(data)]);
}

function addExpiry(record: Draft, ttlMs: number): void {
  const expiresAt = (record.deliverAt || Date.now()) + Math.ceil(ttlMs);
  if (typeof ttlMs !== "number" || ttlMs <= 0 || !Number.isSafeInteger(expiresAt)) {
    throw failure("InvalidRequest", `ttlMs must be a positive number, not ${ttlMs}`);
  }
  record.headers.push(["logcluster.expires_at_ms", Buffer.from(String(expiresAt))]);
}

function addPriority(record: Draft, priority: number): void {
  if (!Number.isInteger(priority) || priority < 0 || priority > 255) {
    throw failure("InvalidRequest", `priority must be an integer from 0 to 255, not ${priority}`);
  }
  record.headers.push(["logcluster.priority", Buffer.from(String(priority))]);
}

function addMessageId(record: Draft, messageId: string): void {
  const id = Buffer.from(typeof messageId === "string" ? messageId : "");
  if (id.length === 0 || id.length > 512 || id.toString() !== messageId) {
    throw failure("InvalidRequest", "messageId must be a string of 1 to 512 bytes");
  }
  if (record.deliverAt || record.timestamp !== undefined) {
    throw failure("InvalidRequest", "a record with a `messageId` cannot have a delay or a timestamp");
  }
  if (!record.value) throw failure("InvalidRecord", "a tombstone cannot have a `messageId`");
  record.headers = [...record.headers.filter(([name]) => name !== MESSAGE_ID_HEADER), [MESSAGE_ID_HEADER, id]];
  record.messageId = id;
}

export const toBytes = (data: Data) => (data === null || isUint8Array(data) ? data : toBuffer(data));

/** Copies the bytes, which the caller may change after the call. */
export function copied({ key, value, headers }: Content): Content<Buffer> {
  const copy = (data: Uint8Array | null) => data && Buffer.from(data);
  return { key: copy(key), value: copy(value), headers: headers.map(([name, data]) => [name, copy(data)]) };
}

export type Place = Pick<Message<unknown>, "topic" | "partition" | "offset">;

export const nameOf = ({ topic, partition, offset }: Place) => `offset ${offset} of ${topic}-${partition}`;

export function decodeValue<T>(codec: Codec<T>, data: Buffer | null, place: Place): T {
  try {
    if (!data && !codec.tombstone) throw new TypeError("it is a tombstone, which needs a `nullable` codec");
    return data ? codec.decode(data) : codec.tombstone!();
  } catch (cause) {
    throw failure("UndecodableRecord", `cannot decode ${nameOf(place)}: ${describe(cause)}`, {
      hint: "Use a codec that accepts the record. A subscription can skip it with `ack()`.",
      facts: { topic: place.topic, partition: String(place.partition), offset: String(place.offset) },
      cause,
    });
  }
}
