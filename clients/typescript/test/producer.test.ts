import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { BatchOutcome, type OutgoingBatch } from "../build/logcluster/v1/messaging.js";
import { bytes, nullable, string } from "../src/index.js";
import { PARTITIONERS } from "../src/partitioners.js";
import { FakeBroker, gate, recordsOf, SUITE, valuesOf } from "./fake-broker.js";

const PENDING = { outcome: BatchOutcome.BATCH_OUTCOME_PENDING, error: { name: "LeaderNotAvailable" } };

function holdBack(broker: FakeBroker, isPending: (batch: OutgoingBatch) => boolean): void {
  broker.send.usual = ({ batches }) => ({
    layout: broker.layout,
    results: batches.map((batch) => (isPending(batch) ? PENDING : broker.resultOf(batch))),
  });
}

describe("encoded batches", SUITE, () => {
  it("need a broker that describes the layout", async () => {
    await using broker = await FakeBroker.start();
    broker.open.usual = () => ({ token: Buffer.from("old") });
    const producer = broker.client.producer("t", string);
    producer.send("a");
    await assert.rejects(producer.flush(), { name: "UnsupportedVersion", message: /0\.15/ });
  });

  it("pass a pending partition, which is repeated in calls of its own", async () => {
    await using broker = await FakeBroker.start();
    broker.layout.partitionCount = 2;
    let isOffline = true;
    holdBack(broker, ({ partition }) => partition === 0 && isOffline);
    const producer = broker.client.producer("t", bytes);
    const stuck = Array.from({ length: 17 }, () => producer.send(Buffer.alloc(2 ** 20), { partition: 0 }));
    await broker.until(() => broker.send.calls.length > 1);
    for (let i = 0; i < 5; i++) assert.equal((await producer.send(Buffer.alloc(1))).partition, 1);
    await producer.ready({ partition: 1 });
    await assert.rejects(producer.ready({ partition: 0, signal: AbortSignal.timeout(10) }), { name: "TimeoutError" });
    isOffline = false;
    await Promise.all(stuck);
    for (const { batches } of broker.send.calls) assert.equal(new Set(batches.map(({ isRetry }) => isRetry)).size, 1);
  });

  it("without a key avoid a partition whose call has not returned for long", async () => {
    await using broker = await FakeBroker.start();
    broker.layout.partitionCount = 2;
    broker.layout.maxRequestBytes = 1;
    const { usual } = broker.send;
    const answered = gate();
    broker.send.replies.push((request) => answered.opened.then(() => usual(request)));
    const producer = broker.client.producer("t", string);
    producer.send("stalled", { partition: 0 });
    await broker.until(() => broker.send.calls.length > 0);
    await sleep(600);
    const sends = [producer.send("a"), producer.send("b")];
    answered.open();
    for (const send of sends) assert.equal((await send).partition, 1);
  });

  it("time out as indefinite only if they were sent", async () => {
    await using broker = await FakeBroker.start({ timeoutMs: 3_000 });
    broker.layout.maxRequestBytes = 1;
    holdBack(broker, (batch) => valuesOf(batch)[0] === "sent");
    const producer = broker.client.producer("t", string);
    await producer.send("first");
    const results = await Promise.allSettled([producer.send("sent"), producer.send("behind")]);
    const [sent, behind] = results.map((each) => (each.status === "rejected" ? each.reason : undefined));
    assert.deepEqual([sent.name, sent.definite], ["LeaderNotAvailable", false]);
    assert.ok(broker.sent.flat().includes("behind") ? !behind : behind.definite);
    await producer.send("next");
    await assert.rejects(producer.flush());
  });

  it("are assigned again in their order, once no other batch is unconfirmed", async () => {
    await using broker = await FakeBroker.start();
    broker.layout.partitionCount = 2;
    const producer = broker.client.producer("t", string);
    await producer.send("first");
    broker.layout = { ...broker.layout, partitionCount: 3 };
    let holds = 3;
    holdBack(broker, ({ partition, partitionCount }) => partition === 0 && partitionCount === 2 && holds-- > 0);
    const keys = Array.from({ length: 30 }, (_, index) => String(index));
    const sends = keys.slice(0, 20).map((key) => producer.send(key, { key, timestamp: Number(key) }));
    const chosen = producer.send("chosen", { key: "0", partition: 1, delayMs: 5 });
    await broker.until(() => broker.send.calls.length > 2);
    sends.push(...keys.slice(20).map((key) => producer.send(key, { key, timestamp: Number(key) })));
    const partitionOf = (key: string) => PARTITIONERS.get("murmur2")!(Buffer.from(key)) % 3;
    assert.deepEqual(
      (await Promise.all(sends)).map(({ partition }) => partition),
      keys.map(partitionOf),
    );
    assert.equal((await chosen).partition, 1);
    const batches = broker.send.calls.flatMap((call) => call.batches);
    const firstNew = batches.findIndex(({ partitionCount }) => partitionCount === 3);
    assert.ok(firstNew > batches.findLastIndex(({ partitionCount }) => partitionCount === 2));
    assert.deepEqual(
      batches
        .slice(firstNew)
        .filter((batch) => batch.deliverAtMs.length)
        .map(valuesOf),
      [["chosen"]],
    );
    for (const partition of [0, 1, 2]) {
      const stored = batches
        .slice(firstNew)
        .filter((batch) => batch.partition === partition && !batch.deliverAtMs.length);
      const timestamps = stored.flatMap(recordsOf).map(({ timestamp }) => String(timestamp));
      assert.deepEqual(
        timestamps,
        keys.filter((key) => partitionOf(key) === partition),
      );
    }
  });

  it("refuse a record only by a fresh layout, and keep the order meanwhile", async () => {
    await using broker = await FakeBroker.start();
    broker.layout.requiresKey = true;
    const producer = broker.client.producer("t", string);
    await assert.rejects(producer.send("keyless"), { name: "InvalidRecord" });
    await assert.rejects(producer.send("", { key: "", partition: 1 }), { name: "UnknownTopicOrPartition" });
    await assert.rejects(producer.send("x".repeat(2 ** 21), { key: "" }), { name: "MessageTooLarge" });
    broker.layout.requiresKey = false;
    await Promise.all([producer.send("a"), producer.send("b", { key: "" })]);
    assert.deepEqual(broker.sent, [["a", "b"]]);
    await assert.rejects(producer.flush());
  });

  it("are formed again if the broker returns them with the same partition count", async () => {
    await using broker = await FakeBroker.start();
    const results = [{ outcome: BatchOutcome.BATCH_OUTCOME_MISROUTED, laneToken: Buffer.from("new") }];
    broker.send.replies.push(() => ({ results, layout: { ...broker.layout, maxBatchBytes: 10 } }));
    const producer = broker.client.producer("t", string);
    await Promise.all([producer.send("a"), producer.send("b")]);
    assert.deepEqual(broker.sent, [["a", "b"], ["a"], ["b"]]);
    const { laneToken, isRetry } = broker.send.calls[1]!.batches[0]!;
    assert.deepEqual([String(laneToken), isRetry], ["new", false]);
  });

  it("have a base timestamp only if a record has chosen one", async () => {
    await using broker = await FakeBroker.start();
    const producer = broker.client.producer("t", string);
    const before = Date.now();
    await producer.send("a");
    await Promise.all([producer.send("b"), producer.send("c", { timestamp: 5 })]);
    const [plain, mixed] = broker.send.calls.map(({ batches }) => batches[0]!);
    const [b, c] = recordsOf(mixed!).map(({ timestamp }) => timestamp);
    assert.deepEqual([plain!.records!.baseTimestampMs, c, Number(mixed!.records!.maxTimestampMs)], [undefined, 5, b]);
    assert.ok(b! >= before);
  });

  it("keep message IDs apart, and report duplicates and single failures", async () => {
    await using broker = await FakeBroker.start();
    const producer = broker.client.producer("t", nullable(string));
    for (const options of [{ priority: 256 }, { ttlMs: 0 }, { messageId: "" }, { messageId: "a", delayMs: 1 }]) {
      await assert.rejects(producer.send("", options), { name: "InvalidRequest" });
    }
    await assert.rejects(producer.send("", { delayMs: 1, timestamp: 1 }), { name: "InvalidTimestamp" });
    await assert.rejects(producer.send(null, { messageId: "a" }), { name: "InvalidRecord" });
    const stored = [{ offset: 7n, isDuplicate: true }, {}];
    const failures = [{ indexes: [1], error: { name: "DiskFull" } }];
    broker.send.replies.push(({ batches }) => ({ results: [{ ...broker.resultOf(batches[0]!), stored, failures }] }));
    const [first, second] = ["a", "b"].map((messageId) => producer.send("", { messageId, priority: 3 }));
    await producer.send("plain");
    assert.deepEqual(await first, { partition: 0, offset: 7n, duplicate: true });
    await assert.rejects(second!, { name: "DiskFull" });
    const batches = broker.send.calls.flatMap((call) => call.batches);
    assert.deepEqual(
      batches.map(({ hasMessageIds }) => hasMessageIds),
      [true, false],
    );
    assert.equal(String(recordsOf(batches[0]!)[0]!.headers), "logcluster.priority,3,logcluster.message_id,a");
    await assert.rejects(producer.flush());
  });
});
