// The records of a Kafka v2 batch. Numbers are zigzag varints, which can exceed JavaScript's 32-bit operators.
import type { Content, Header } from "./records.js";

const zigzag = (value: number) => (value < 0 ? -2 * value - 1 : 2 * value);

function varintSize(value: number): number {
  let size = 1;
  for (let rest = zigzag(value); rest >= 128; rest /= 128) size++;
  return size;
}

const fieldSize = (data: Uint8Array | null) => (data ? varintSize(data.length) + data.length : 1);

/** The size of the key, value and headers. */
export function contentSize({ key, value, headers }: Content): number {
  let size = fieldSize(key) + fieldSize(value) + varintSize(headers.length);
  for (const [name, data] of headers) {
    const length = Buffer.byteLength(name);
    size += varintSize(length) + length + fieldSize(data);
  }
  return size;
}

const bodySize = (content: number, offsetDelta: number, timestampDelta: number) =>
  1 + varintSize(timestampDelta) + varintSize(offsetDelta) + content;

/** The size of a record that has a batch to itself. */
export function sizeAlone(content: number): number {
  const body = bodySize(content, 0, 0);
  return varintSize(body) + body;
}

/** The most that a record adds to the size of its content. */
export const FRAMING_BYTES_MAX = 20;

export class RecordWriter {
  length = 0;
  #buffer: Buffer;

  constructor(capacity: number) {
    this.#buffer = Buffer.allocUnsafe(capacity);
  }

  get data(): Buffer {
    return this.#buffer.subarray(0, this.length);
  }

  /** @param size The result of {@link contentSize}. */
  write({ key, value, headers }: Content, size: number, offsetDelta: number, timestampDelta: number): void {
    const needed = this.length + size + FRAMING_BYTES_MAX;
    if (needed > this.#buffer.length) {
      const larger = Buffer.allocUnsafe(Math.max(needed, 2 * this.#buffer.length));
      this.#buffer.copy(larger, 0, 0, this.length);
      this.#buffer = larger;
    }
    this.#varint(bodySize(size, offsetDelta, timestampDelta));
    this.#buffer[this.length++] = 0; // attributes
    this.#varint(timestampDelta);
    this.#varint(offsetDelta);
    this.#field(key);
    this.#field(value);
    this.#varint(headers.length);
    for (const [name, data] of headers) {
      this.#varint(Buffer.byteLength(name));
      this.length += this.#buffer.write(name, this.length);
      this.#field(data);
    }
  }

  #varint(value: number): void {
    // The sign is added to the first byte, because doubling a large number could round it.
    const magnitude = value < 0 ? -value - 1 : value;
    let byte = (magnitude % 64) * 2 + (value < 0 ? 1 : 0);
    for (let rest = Math.floor(magnitude / 64); rest > 0; rest = Math.floor(rest / 128)) {
      this.#buffer[this.length++] = byte | 128;
      byte = rest % 128;
    }
    this.#buffer[this.length++] = byte;
  }

  #field(data: Uint8Array | null): void {
    this.#varint(data ? data.length : -1);
    if (!data) return;
    this.#buffer.set(data, this.length);
    this.length += data.length;
  }
}

export class RecordReader {
  /** Of the record that {@link next} has found. */
  offsetDelta = 0;
  timestampDelta = 0;
  contentAt = 0;
  size = 0;
  #position: number;

  constructor(
    readonly data: Buffer,
    position = 0,
  ) {
    this.#position = position;
  }

  /** Steps over a record without reading its content. Returns false at the end. */
  next(): boolean {
    const start = this.#position;
    if (start >= this.data.length) return false;
    const end = this.#varint() + this.#position;
    this.#position++; // attributes
    this.timestampDelta = this.#varint();
    this.offsetDelta = this.#varint();
    this.contentAt = this.#position;
    if (end < this.contentAt || end > this.data.length) throw malformed();
    this.size = end - start;
    this.#position = end;
    return true;
  }

  /** Reads from a `contentAt`. The result shares the memory of the batch. */
  content(): Content<Buffer> {
    const key = this.field();
    const value = this.field();
    const headers: Header<Buffer>[] = [];
    for (let count = this.#varint(); count > 0; count--) headers.push([String(this.field() ?? ""), this.field()]);
    return { key, value, headers };
  }

  /** At a `contentAt`, this is the key. */
  field(): Buffer | null {
    const length = this.#varint();
    if (length < 0) return null;
    if (this.#position + length > this.data.length) throw malformed();
    return this.data.subarray(this.#position, (this.#position += length));
  }

  #varint(): number {
    let byte = this.#byte();
    const isNegative = byte & 1;
    let magnitude = (byte & 127) >> 1;
    for (let scale = 64; byte >= 128; scale *= 128) magnitude += ((byte = this.#byte()) & 127) * scale;
    return isNegative ? -magnitude - 1 : magnitude;
  }

  #byte(): number {
    if (this.#position >= this.data.length) throw malformed();
    return this.data[this.#position++]!;
  }
}

const malformed = () => new RangeError("a record batch is malformed");
