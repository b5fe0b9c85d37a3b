import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { Barrier, Heap } from "../src/collections.js";
import { PARTITIONERS } from "../src/partitioners.js";
import { contentSize, RecordReader, RecordWriter } from "../src/record-format.js";

const path = process.env.LOGCLUSTER_VECTORS ?? new URL("../../../testdata/vectors.json", import.meta.url);
const vectors = JSON.parse(readFileSync(path, "utf8"));
const decoded = (text: string | null) => (text === null ? null : Buffer.from(text, "base64"));

describe("the test vectors", () => {
  for (const [name, cases] of Object.entries<any[]>(vectors.partitioners)) {
    it(`have the partitions of ${name}`, () => {
      for (const { key, partitions } of cases) {
        const hash = PARTITIONERS.get(name)!(decoded(key)!);
        assert.deepEqual(
          vectors.partition_counts.map((count: number) => hash % count),
          partitions,
        );
      }
    });
  }

  for (const { name, records, data } of vectors.batches) {
    it(`have the encoding of ${name}`, () => {
      const [reader, writer] = [new RecordReader(decoded(data)!), new RecordWriter(0)];
      for (const { key, value, headers, offset_delta, timestamp_delta_ms } of records) {
        const pairs = headers.map((header: any) => [header.key, decoded(header.value)]);
        const content = { key: decoded(key), value: decoded(value), headers: pairs };
        writer.write(content, contentSize(content), offset_delta, timestamp_delta_ms);
        assert.ok(reader.next());
        assert.deepEqual([reader.offsetDelta, reader.timestampDelta], [offset_delta, timestamp_delta_ms]);
        assert.deepEqual(new RecordReader(reader.data, reader.contentAt).content(), content);
      }
      assert.equal(reader.next(), false);
      assert.equal(writer.data.toString("base64"), data);
    });
  }
});

it("a timestamp delta survives at each boundary of its encoding", () => {
  const content = { key: null, value: null, headers: [] };
  const deltas = Array.from({ length: 53 }, (_, bit) => [2 ** bit - 1, 2 ** bit, -(2 ** bit), -(2 ** bit) - 1]).flat();
  const writer = new RecordWriter(0);
  for (const delta of deltas) writer.write(content, contentSize(content), 0, delta);
  const reader = new RecordReader(writer.data);
  assert.deepEqual(
    deltas.map(() => reader.next() && reader.timestampDelta),
    deltas,
  );
});

it("a truncated batch is refused", () => {
  const data = decoded(vectors.batches[0].data)!;
  for (let end = 1; end < data.length; end++)
    assert.throws(() => new RecordReader(data.subarray(0, end)).next(), /malformed/);
});

it("a heap sorts", () => {
  const heap = new Heap<{ sequence: number }>();
  const numbers = Array.from({ length: 101 }, (_, index) => index);
  for (const number of numbers) heap.push({ sequence: (number * 37) % 101 });
  assert.deepEqual(
    numbers.map(() => heap.pop()?.sequence),
    numbers,
  );
  assert.equal(heap.pop(), undefined);
});

it("a barrier waits for earlier operations only", () => {
  const barrier = new Barrier();
  const passed: string[] = [];
  const first = barrier.begin();
  barrier.after(() => passed.push("first"));
  const second = barrier.begin();
  barrier.after(() => passed.push("second"));
  barrier.begin();
  barrier.end(second);
  assert.equal(passed.length, 0);
  barrier.end(first);
  assert.deepEqual(passed, ["first", "second"]);
});
