import type { OutgoingRecord } from "../build/logcluster/v1/messaging.js";
import type { Record as StoredRecord } from "../build/logcluster/v1/record.js";
import { type Codec, toBuffer } from "./codecs.js";
import { checkOptions, describe, failure, int64, integer } from "./errors.js";

export const MiB = 2 ** 20;

/** Strings are stored as UTF-8. */
type Data = string | Uint8Array | null;

export interface RecordOptions {
  /** Records with the same key go to the same partition, and keep their order. */
  key?: Data | undefined;
  /** An object, or name-value pairs. */
  headers?: Readonly<Record<string, Data>> | Iterable<readonly [string, Data]> | undefined;
  /** A date, or Unix time in milliseconds. The default is the broker's time. */
  timestamp?: Date | number | undefined;
  /** By default, the broker chooses by the key. */
  partition?: number | undefined;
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

/** Validates and copies all fields, so that a record can neither fail a shared call nor change in a retry. */
export function encode<T>(codec: Codec<T>, value: T, options: RecordOptions & { delayMs?: number }): OutgoingRecord {
  try {
    checkOptions(options, ["key", "headers", "timestamp", "partition", "delayMs"]);
    const { key = null, headers = [], timestamp, partition, delayMs = 0 } = options;
    const pairs = Symbol.iterator in headers ? [...headers] : Object.entries(headers);
    if (!pairs.every(Array.isArray)) throw new TypeError("headers must be an object, or name-value pairs");
    integer("the number of headers", pairs.length, 0, 1_000);
    return {
      key: copy(key),
      value: copy(codec.encode(value)),
      headers: pairs.map(([name, data]) => ({ key: String(name), value: copy(data) })),
      timestampMs: int64("timestamp", timestamp),
      partition: partition === undefined ? undefined : integer("partition", partition),
      deliverAtMs: delayMs === 0 ? 0n : BigInt(Date.now()) + int64("delayMs", delayMs)!,
    };
  } catch (cause) {
    throw failure("InvalidRecord", `cannot encode the record: ${describe(cause)}`, { cause });
  }
}

export function decode<T>(codec: Codec<T>, topic: string, partition: number, record: StoredRecord): Message<T> {
  const { offset, key = null, timestampMs = -1 } = record;
  const headers = record.headers.map(({ key, value }) => [key, value ?? null] as const);
  try {
    if (!record.value && !codec.tombstone) throw new TypeError("it is a tombstone, which needs a `nullable` codec");
    const value = record.value ? codec.decode(record.value) : codec.tombstone!();
    return { topic, partition, offset, key, value, headers, timestamp: Number(timestampMs) };
  } catch (cause) {
    throw failure("UndecodableRecord", `cannot decode offset ${offset} of ${topic}-${partition}: ${describe(cause)}`, {
      hint: "Use a codec that accepts the record. A subscription can skip it with `ack()`.",
      facts: { topic, partition: String(partition), offset: String(offset) },
      cause,
    });
  }
}

/** Includes an allowance for the other fields and the framing. */
export function sizeOf({ key, value, headers }: OutgoingRecord | StoredRecord): number {
  let size = 64 + (key?.length ?? 0) + (value?.length ?? 0);
  for (const header of headers) size += 8 + Buffer.byteLength(header.key) + (header.value?.length ?? 0);
  return size;
}

const copy = (data: Data) => (data === null ? undefined : toBuffer(data));
