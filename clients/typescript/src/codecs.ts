import { isUint8Array } from "node:util/types";
import { type DescMessage, fromBinary, isMessage, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { parseJson, stringifyJson } from "./json.js";

/** Converts the values of a topic to and from bytes. */
export interface Codec<T> {
  /** Returns `null` for a tombstone. */
  encode(value: T): Uint8Array | null;
  decode(data: Buffer): T;
  /** Returns the value of a tombstone. Without this method, a tombstone is undecodable. */
  tombstone?(): T;
}

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Copies text or bytes. `Buffer.from` alone would turn an array of strings into zeros. */
export function toBuffer(data: string | Uint8Array): Buffer {
  if (typeof data === "string" || isUint8Array(data)) return Buffer.from(data);
  throw new TypeError(`expected a string or Uint8Array, not ${Array.isArray(data) ? "an array" : typeof data}`);
}

/** Unchanged bytes. */
export const bytes: Codec<Uint8Array> = { encode: (value) => value, decode: (data) => data };

/** UTF-8 text. Malformed text is undecodable. */
export const string: Codec<string> = { encode: toBuffer, decode: (data) => utf8.decode(data) };

/**
 * JSON. `json<Order>()` trusts the writers of the topic. A `bigint` is written as a number, and an integer beyond
 * `Number.MAX_SAFE_INTEGER` is read as a `bigint`.
 *
 * @param parse Validates each received value, as in `json(OrderSchema.parse)`.
 */
export function json<T = unknown>(parse: (value: unknown) => T = (value) => value as T): Codec<T> {
  return {
    encode: (value) => string.encode(stringifyJson(value)),
    decode: (data) => parse(parseJson(string.decode(unframed(data)))),
  };
}

/** Protobuf without a schema registry, as in `protobuf(OrderSchema)`, for the types that protoc-gen-es generates. */
export function protobuf<D extends DescMessage>(type: D): Codec<MessageShape<D>> {
  if (type?.kind !== "message") throw new TypeError("expected a message schema of protoc-gen-es, such as OrderSchema");
  return {
    encode(value) {
      if (!isMessage(value, type)) throw new TypeError(`expected a ${type.typeName}; make one with create()`);
      return toBinary(type, value);
    },
    decode: (data) => fromBinary(type, unframed(data)),
  };
}

/** Neither JSON nor Protobuf can start with a zero byte. */
function unframed(data: Buffer): Buffer {
  if (data[0] === 0) throw new Error("the value starts with a zero byte; if it has a schema ID, use a registry codec");
  return data;
}

/** Extends a codec to send and receive tombstones as `null`. */
export function nullable<T>(codec: Codec<T>): Codec<T | null> {
  return {
    encode: (value) => (value === null ? null : codec.encode(value)),
    decode: (data) => codec.decode(data),
    tombstone: () => null,
  };
}
