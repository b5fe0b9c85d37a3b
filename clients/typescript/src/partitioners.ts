import { crc32 } from "node:zlib";

/** Returns a non-negative number, whose remainder by the partition count is the key's partition. */
export type KeyHash = (key: Uint8Array) => number;

const MULTIPLIER = 0x5bd1e995;

function murmur2(key: Uint8Array): number {
  let hash = 0x9747b28c ^ key.length;
  let at = 0;
  for (; at + 4 <= key.length; at += 4) {
    const word = Math.imul(key[at]! | (key[at + 1]! << 8) | (key[at + 2]! << 16) | (key[at + 3]! << 24), MULTIPLIER);
    hash = Math.imul(hash, MULTIPLIER) ^ Math.imul(word ^ (word >>> 24), MULTIPLIER);
  }
  if (at < key.length) {
    for (let shift = 0; at < key.length; shift += 8) hash ^= key[at++]! << shift;
    hash = Math.imul(hash, MULTIPLIER);
  }
  hash = Math.imul(hash ^ (hash >>> 13), MULTIPLIER);
  return (hash ^ (hash >>> 15)) & 0x7fffffff;
}

function fnv1a(key: Uint8Array): number {
  let hash = 0x811c9dc5 | 0;
  for (const byte of key) hash = Math.imul(hash ^ byte, 0x01000193);
  return Math.abs(hash);
}

export const PARTITIONERS: ReadonlyMap<string, KeyHash> = new Map(Object.entries({ murmur2, crc32, fnv1a }));
