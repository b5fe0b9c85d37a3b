import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { TransactOutcome } from "../build/logcluster/v1/messaging.js";
import { type Delivery, json, string, type Subscription } from "../src/index.js";
import { delivery, eventually, FakeBroker, gate, GROUP, never, refusal, RESET, SUITE } from "./fake-broker.js";

const MANUAL = { ...GROUP, manualAck: true };
const read = async <T>(subscription: Subscription<T>, count?: number) =>
  (await subscription.receive(count))?.map(({ value }) => value);

async function reconnect(broker: FakeBroker): Promise<void> {
  const count = broker.streams.length;
  broker.stream.fail(RESET);
  // The second request is a keepalive, so the first response has long arrived.
  await broker.until(() => broker.streams.length > count && broker.stream.requests.length > 1);
}

/** A handler that the test ends for each value. */
function tasks() {
  const started: string[] = [];
  const gates = new Map<string, ReturnType<typeof gate>>();
  const handler = ({ value }: Delivery<string>) => {
    started.push(value);
    return gates.set(value, gate()).get(value)!.opened;
  };
  const take = async (value: string) => {
    await eventually(() => gates.has(value));
    const taken = gates.get(value)!;
    gates.delete(value);
    return taken;
  };
  return { started, handler, take };
}

describe("an acknowledgement", SUITE, () => {
  it("waits for the record's sends, while the loop goes on", async () => {
    await using broker = await FakeBroker.start();
    const { usual } = broker.send;
    const stored = gate();
    broker.send.usual = (request) => stored.opened.then(() => usual(request));
    const subscription = await broker.client.subscribe("t", string, GROUP);
    for (const value of ["0", "1", "2"]) {
      assert.deepEqual(await read(subscription, 1), [value]);
      if (value === "1") broker.client.producer("u", string).send(value);
    }
    subscription.ack();
    broker.stream.write({ recall: true });
    await broker.until(() => broker.stream.requests.length > 2);
    assert.deepEqual([broker.stream.acknowledged, broker.stream.isRecalled], [0n, false]);
    stored.open();
    await broker.until(() => broker.stream.isRecalled);
    assert.equal(broker.stream.acknowledged, 2n);
  });

  it("fails with a send, even after a flush, and the loop goes back", async () => {
    await using broker = await FakeBroker.start();
    broker.log = ["0", "1", "2", "3"];
    const producer = broker.client.producer("u", json());
    const subscription = await broker.client.subscribe("t", string, GROUP);
    for (const value of broker.log) {
      assert.deepEqual(await read(subscription, 1), [value]);
      if (value === "1") broker.send.fail(refusal("DiskFull"));
      if (value === "1") producer.send(1).catch(() => {});
    }
    await assert.rejects(producer.flush(), { name: "DiskFull" });
    await assert.rejects(subscription.receive(), { name: "DiskFull" });
    assert.deepEqual(await read(subscription), ["1", "2", "3"]);
    assert.equal(broker.stream.acknowledged, 0n);
  });

  it("ignores the failures of earlier sends, and of awaited ones", async () => {
    await using broker = await FakeBroker.start();
    const producer = broker.client.producer("u", json());
    const subscription = await broker.client.subscribe("t", string, GROUP);
    producer.send(undefined);
    assert.equal((await read(subscription))?.length, 3);
    const waiting = assert.rejects(producer.send(undefined), { name: "InvalidRecord" });
    subscription.ack();
    await Promise.all([waiting, subscription.close(), assert.rejects(producer.flush())]);
    assert.equal(broker.stream.acknowledged, 2n);
  });

  for (const offset of [0, 1]) {
    it(`by a transaction is refused after a failed send for the record at offset ${offset}`, async () => {
      await using broker = await FakeBroker.start();
      broker.send.fail(refusal("DiskFull"));
      const producer = broker.client.producer("u", string);
      const subscription = await broker.client.subscribe("t", string, GROUP);
      for (const at of [0, 1]) if ((await read(subscription, 1)) && at === offset) producer.send("");
      await assert.rejects(subscription.transact([]), { name: "DiskFull" });
      assert.deepEqual([await read(subscription, 1), broker.transact.calls], [[String(offset)], []]);
      await assert.rejects(producer.flush());
    });
  }

  it("fails with a send that has lost a race, although a callback logs its error", async () => {
    await using broker = await FakeBroker.start();
    const producer = broker.client.producer("u", json());
    const subscription = await broker.client.subscribe("t", string, GROUP);
    await read(subscription);
    const sent = producer.send(undefined);
    sent.catch((error) => error.message);
    await Promise.race([sent, null]);
    await assert.rejects(producer.flush(), { name: "InvalidRecord" });
    subscription.ack();
    await assert.rejects(subscription.close(), { name: "InvalidRecord" });
    assert.equal(broker.stream.acknowledged, undefined);
  });

  it("fails the closing of its subscription", async () => {
    await using broker = await FakeBroker.start();
    const producer = broker.client.producer("u", json());
    const subscription = await broker.client.subscribe("t", string, GROUP);
    await read(subscription);
    producer.send(undefined);
    subscription.ack();
    await assert.rejects(subscription.close(), { name: "InvalidRecord" });
    assert.equal(broker.stream.acknowledged, undefined);
    await assert.rejects(producer.flush());
  });

  it("is sent in bulk", async () => {
    await using broker = await FakeBroker.start();
    broker.log = Array(20_000).fill("x".repeat(100));
    for await (const { offset } of await broker.client.subscribe("t", string, GROUP)) if (offset === 19_999n) break;
    assert.equal(broker.stream.acknowledged, 19_998n);
    assert.ok(broker.stream.requests.length < 200);
  });

  it("can be manual and in any order, also across streams", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, MANUAL);
    const [first, second, { ack }] = (await subscription.receive()) as [
      Delivery<string>,
      Delivery<string>,
      Delivery<string>,
    ];
    ack();
    broker.log.push("3");
    await reconnect(broker);
    assert.deepEqual([await read(subscription), broker.stream.acknowledged], [["3"], undefined]);
    await assert.rejects(subscription.transact([]), /earlier record/);
    first.ack();
    await broker.until(() => broker.stream.acknowledged === 0n);
    second.ack();
    await subscription.close();
    const { offset, cursor } = broker.stream.requests.flatMap((each) => each.acknowledgements).at(-1)!;
    assert.deepEqual([offset, String(cursor)], [2n, "stream 2"]);
  });
});

describe("an abandoned read", SUITE, () => {
  it("acknowledges nothing, even with ack", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, GROUP);
    const abandoned = subscription.receive(2);
    await Promise.race([abandoned, null]);
    await abandoned;
    subscription.ack();
    await assert.rejects(subscription.transact([]), { name: "InvalidRequest" });
    assert.match(inspect(await subscription.receive(1)), /value: '0'/);
    assert.deepEqual(await read(subscription), ["1", "2"]);
  });

  it("of an iterator is repeated, but a loop need not look at its messages", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, GROUP);
    const iterator = subscription[Symbol.asyncIterator]();
    await Promise.allSettled([iterator.next(), iterator.next()]);
    let count = 0;
    for await (const _ of iterator) if (++count === 3) break;
    assert.equal(broker.stream.acknowledged, 1n);
  });
});

describe("a stream", SUITE, () => {
  it("is replaced during a long record, as busy, and reports the duration", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, GROUP);
    await read(subscription, 1);
    await reconnect(broker);
    assert.ok(broker.stream.requests.every(({ isBusy, slowestMs }) => isBusy && slowestMs === 0));
    assert.ok(await subscription.transact([]));
    assert.equal(String(broker.transact.calls[0]!.acknowledgements[0]!.cursor), "stream 2");
    assert.deepEqual(await read(subscription), ["1", "2"]);
    await broker.until(() => broker.stream.requests.some(({ isBusy, slowestMs }) => !isBusy && slowestMs > 900));
  });

  it("reports the duration of a lost transaction", async () => {
    await using broker = await FakeBroker.start();
    broker.transact.replies.push(() => ({ outcome: TransactOutcome.TRANSACT_OUTCOME_INPUT_LOST }));
    const subscription = await broker.client.subscribe("t", string, GROUP);
    await read(subscription);
    await sleep(50);
    assert.equal(await subscription.transact([]), false);
    assert.equal((await read(subscription))?.length, 3);
    const { isBusy, slowestMs } = broker.stream.requests[0]!;
    assert.ok(!isBusy && slowestMs > 40);
  });

  it("repeats held records in a new pass, and drops those below a position", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, MANUAL);
    const [stale] = (await subscription.receive())!;
    broker.passId = "reset";
    await reconnect(broker);
    stale!.ack();
    const held = (await subscription.receive())!;
    assert.equal(held.length, 3);
    held[2]!.ack();
    broker.stream.write({ positions: [{ topic: "t", passId: "reset", offset: 1n }] });
    await broker.until(() => broker.stream.acknowledged !== undefined);
    assert.equal(broker.stream.acknowledged, 2n);
  });

  it("needs a broker that encodes its records", async () => {
    await using broker = await FakeBroker.start();
    broker.passId = "";
    await assert.rejects(broker.client.subscribe("t", string), { name: "UnsupportedVersion" });
  });
});

describe("process", SUITE, () => {
  it("keeps the order of each key, retries without a slot, and commits the prefix", async () => {
    await using broker = await FakeBroker.start();
    broker.log = ["a:1", "a:2", "b:1", "keyless", "b:2"];
    const { started, handler, take } = tasks();
    const attempts: number[] = [];
    const retry = (_: unknown, __: unknown, attempt: number) => attempts.push(attempt) > 0;
    const subscription = await broker.client.subscribe("t", string, GROUP);
    const processing = subscription.process(handler, { retry });
    await assert.rejects(subscription.receive(), /one reader/);
    (await take("a:1")).fail(new Error("once"));
    const b = await take("b:1");
    await sleep(400);
    b.open();
    for (const value of ["a:1", "a:2", "keyless", "b:2"]) (await take(value)).open();
    await subscription.close();
    await processing;
    assert.deepEqual([started, attempts], [["a:1", "b:1", "a:1", "a:2", "keyless", "b:2"], [1]]);
    assert.equal(broker.stream.acknowledged, 4n);
  });

  it("stops at an error, after the running handlers, and can continue", async () => {
    await using broker = await FakeBroker.start();
    broker.log = ["a:1", "b:1", "a:2", "c:1"];
    const { started, handler, take } = tasks();
    const subscription = await broker.client.subscribe("t", string, GROUP);
    const processing = subscription.process(handler, { concurrency: 2 });
    const [a, b] = [await take("a:1"), await take("b:1")];
    a.fail(new RangeError("bad"));
    assert.equal(await Promise.race([processing, sleep(100, "waiting")]), "waiting");
    b.open();
    await assert.rejects(processing, RangeError);
    assert.deepEqual(
      [started, await read(subscription)],
      [
        ["a:1", "b:1"],
        ["a:1", "a:2", "c:1"],
      ],
    );
  });

  it("stops at an undecodable record, which ack skips", async () => {
    await using broker = await FakeBroker.start();
    broker.log = ["0", "{", "2"];
    const subscription = await broker.client.subscribe("t", json(), GROUP);
    const stop = new AbortController();
    const values: unknown[] = [];
    const handler = ({ value }: Delivery<unknown>) => values.push(value) === 2 && stop.abort();
    await assert.rejects(subscription.process(handler, { retry: true }), { name: "UndecodableRecord" });
    subscription.ack();
    await subscription.process(handler, { signal: stop.signal });
    assert.deepEqual([values, broker.stream.acknowledged], [[0, 2], 2n]);
  });

  it("stops at a failed send, and repeats the records that were open", async () => {
    await using broker = await FakeBroker.start();
    const producer = broker.client.producer("u", json());
    const subscription = await broker.client.subscribe("t", string, GROUP);
    const handler = ({ value }: Delivery<string>) => void producer.send(value === "1" ? undefined : 0);
    await assert.rejects(subscription.process(handler, { concurrency: 3 }), { name: "InvalidRecord" });
    assert.deepEqual(await read(subscription), ["0", "1", "2"]);
    await assert.rejects(producer.flush());
  });

  for (const cause of ["recall", "stop"]) {
    it(`fills the gaps at a ${cause}, and starts nothing else`, async () => {
      await using broker = await FakeBroker.start();
      broker.log = ["a:1", "a:2", "b:1", "a:3"];
      const { started, handler, take } = tasks();
      const subscription = await broker.client.subscribe("t", string, GROUP);
      void subscription.process(handler, { concurrency: 2 });
      (await take("b:1")).open();
      broker.log = [];
      if (cause === "stop") void subscription.close();
      else broker.stream.write({ recall: true, recallMs: 60_000 });
      await broker.until(() => broker.stream.requests.length > 1);
      for (const value of ["a:1", "a:2"]) (await take(value)).open();
      await broker.until(() => broker.stream.acknowledged === 2n && (cause === "stop" || broker.stream.isRecalled));
      assert.deepEqual(started, ["a:1", "b:1", "a:2"]);
    });
  }

  it("gives up a retry at a recall, with the rest of its key, and repeats nothing that is finished", async () => {
    await using broker = await FakeBroker.start();
    broker.log = ["a:1", "a:2", "b:1"];
    const subscription = await broker.client.subscribe("t", string, GROUP);
    const finished: string[] = [];
    const handler = ({ value }: Delivery<string>) => {
      if (value === "a:1" && !broker.stream.isRecalled) throw new Error("not yet");
      if (finished.push(value) === 1) broker.stream.write({ recall: true, recallMs: 60_000 });
    };
    void subscription.process(handler, { concurrency: 2, retry: true });
    await broker.until(() => broker.stream.acknowledged === 2n);
    assert.deepEqual(finished, ["b:1", "a:1", "a:2"]);
  });

  it("runs a key once at a time across streams and passes", async () => {
    await using broker = await FakeBroker.start();
    broker.log = ["a:1", "a:2"];
    const { started, handler, take } = tasks();
    void (await broker.client.subscribe("t", string, GROUP)).process(handler, { concurrency: 2 });
    const first = await take("a:1");
    await reconnect(broker);
    broker.passId = "reset";
    await reconnect(broker);
    assert.deepEqual([started, broker.stream.requests[0]!.isBusy], [["a:1"], false]);
    first.open();
    for (const value of broker.log) (await take(value!)).open();
    await broker.until(() => broker.stream.acknowledged === 1n);
  });

  it("leaves the records to the next reader when a handler that it has given up ends", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, GROUP);
    const hung = gate();
    await assert.rejects(
      subscription.process(() => hung.opened, { timeLimitMs: 1 }),
      { name: "TimeLimitExceeded" },
    );
    hung.open();
    await sleep(1);
    assert.deepEqual(await read(subscription), ["0", "1", "2"]);
  });

  it("cancels a handler at its time limit, and lets other partitions go on", async () => {
    await using broker = await FakeBroker.start();
    broker.log = ["hung"];
    const subscription = await broker.client.subscribe("t", string, GROUP);
    broker.stream.write({ partitions: [delivery(["other"], 0, { partition: 1 })] });
    let hung: Delivery<string> | undefined;
    const handler = (message: Delivery<string>) => message.value === "hung" && ((hung ??= message), never());
    const retry = () => broker.stream.acknowledged === undefined;
    await assert.rejects(subscription.process(handler, { timeLimitMs: 20, retry }), { name: "TimeLimitExceeded" });
    assert.equal(hung!.signal.reason.name, "TimeLimitExceeded");
    hung!.ack();
    await subscription.close();
    assert.ok(broker.stream.requests.every((each) => each.acknowledgements.every(({ partition }) => partition === 1)));
  });
});
