/** JSON that keeps every digit of an integer. Node.js 20 has neither `JSON.rawJSON` nor a reviver's source text. */

import { randomUUID } from "node:crypto";

/** Starts the strings that stand in for large integers while the built-in functions run. */
const MARK = randomUUID();
const MARKED = new RegExp(`"${MARK}([^"]+)"`, "g");
const LONG_NUMBER = /(?<![\d.])\d{16}/;
/** A pattern for whole strings would overflow the stack on one with millions of escapes. */
const ESCAPE_QUOTE_OR_NUMBER = /\\.|"|-?\d[\d.eE+-]*/g;

/** Like `JSON.parse`, but an integer outside the safe range of `number` becomes a `bigint`. */
export function parseJson(text: string): unknown {
  const value: unknown = JSON.parse(text);
  if (!LONG_NUMBER.test(text)) return value;
  let isInString = false;
  const marked = text.replace(ESCAPE_QUOTE_OR_NUMBER, (token) => {
    if (token === '"') isInString = !isInString;
    const isLarge = !isInString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
    return isLarge ? `"${MARK}${token}"` : token;
  });
  if (marked === text) return value;
  return JSON.parse(marked, (_, item: unknown) =>
    typeof item === "string" && item.startsWith(MARK) ? BigInt(item.slice(MARK.length)) : item,
  );
}

/** Like `JSON.stringify`, but it writes a `bigint`, and the exact value of a large `number`. */
export function stringifyJson(value: unknown): string {
  try {
    const text = JSON.stringify(value);
    if (!LONG_NUMBER.test(text)) return text;
  } catch {
    // The value has a bigint. Any other error is thrown again below.
  }
  return JSON.stringify(value, markLargeInteger).replace(MARKED, "$1");
}

function markLargeInteger(_key: string, item: unknown): unknown {
  if (typeof item === "bigint") return MARK + item;
  if (typeof item !== "number" || !Number.isInteger(item) || Number.isSafeInteger(item)) return item;
  // JSON.stringify pads with zeros, so that 2 ** 60 would reach an int64 as another number.
  return MARK + (Math.abs(item) < 2 ** 64 ? BigInt(item) : item.toExponential());
}
