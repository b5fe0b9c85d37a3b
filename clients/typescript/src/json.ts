/** JSON that keeps every digit of an integer. */

/** A reviver or a replacer is slow, so only text that matches gets one. */
const LONG_NUMBER = /(?<![\d.])\d{16}/;

/** Like `JSON.parse`, but an integer outside the safe range of `number` becomes a `bigint`. */
export function parseJson(text: string): unknown {
  return JSON.parse(text, LONG_NUMBER.test(text) ? readLargeInteger : undefined);
}

/** Like `JSON.stringify`, but it writes a `bigint`, and the exact value of a large `number`. */
export function stringifyJson(value: unknown): string {
  try {
    const text = JSON.stringify(value);
    if (!LONG_NUMBER.test(text)) return text;
  } catch {
    // The value has a bigint. Any other error is thrown again below.
  }
  return JSON.stringify(value, writeLargeInteger);
}

function readLargeInteger(_key: string, item: unknown, { source = "" }: { source?: string }): unknown {
  return typeof item === "number" && !Number.isSafeInteger(item) && /^-?\d+$/.test(source) ? BigInt(source) : item;
}

function writeLargeInteger(_key: string, item: unknown): unknown {
  if (typeof item === "bigint") return JSON.rawJSON(`${item}`);
  if (typeof item !== "number" || !Number.isInteger(item) || Number.isSafeInteger(item)) return item;
  // JSON.stringify pads with zeros, so that 2 ** 60 would reach an int64 as another number.
  return JSON.rawJSON(Math.abs(item) < 2 ** 64 ? `${BigInt(item)}` : item.toExponential());
}
