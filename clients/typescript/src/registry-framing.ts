/** The registry's framing: a zero byte, the schema ID in four bytes, and for Protobuf the message's position. */

import { BinaryReader, BinaryWriter } from "@bufbuild/protobuf/wire";
import type { DescriptorProto, FileDescriptorProto } from "@bufbuild/protobuf/wkt";

export const PREFIX_BYTES = 5;
const MAX_INDEXES = 100;

export function prefixOf(id: number, position?: number[]): Buffer {
  const prefix = Buffer.alloc(PREFIX_BYTES);
  prefix.writeUInt32BE(id, 1);
  if (!position) return prefix;
  const indexes = new BinaryWriter();
  for (const number of position.join() === "0" ? [0] : [position.length, ...position]) indexes.sint32(number);
  return Buffer.concat([prefix, indexes.finish()]);
}

export function schemaId(data: Buffer): number {
  if (data.length >= PREFIX_BYTES && data[0] === 0 && data.readInt32BE(1) > 0) return data.readInt32BE(1);
  throw new Error("the value does not start with a zero byte and a schema ID; it was written without a registry");
}

export function splitPosition(data: Buffer): { position: number[]; payload: Buffer } {
  const reader = new BinaryReader(data.subarray(PREFIX_BYTES));
  const next = (max: number) => {
    const number = reader.pos < reader.len ? reader.sint32() : -1;
    if (number < 0 || number > max) throw new Error("the value has a schema ID, but is not Protobuf");
    return number;
  };
  const position = Array.from({ length: next(MAX_INDEXES) }, () => next(Infinity));
  return { position: position.length ? position : [0], payload: data.subarray(PREFIX_BYTES + reader.pos) };
}

/** The position of each message of a file, by its name without the package, which may change between versions. */
export function positionsIn(file: FileDescriptorProto): Map<string, number[]> {
  const positions = new Map<string, number[]>();
  const visit = (messages: DescriptorProto[], scope: string, outer: number[]) => {
    messages.forEach(({ name, nestedType }, index) => {
      positions.set(scope + name, [...outer, index]);
      visit(nestedType, `${scope}${name}.`, [...outer, index]);
    });
  };
  visit(file.messageType, "", []);
  return positions;
}
