import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Handler, type Job, json, output, string } from "../src/index.js";
import { runJob, testMessage } from "../src/testing.js";
import { eventually, FakeBroker, gate, GROUP, never, SUITE } from "./fake-broker.js";

class BadAddress extends TypeError {}

/** Serves jobs whose values and receipts count from 0. */
function serve(broker: FakeBroker, total: number, fields: { mayPrefetch?: boolean; timeLimitMs?: bigint } = {}) {
  const queue = { leased: 0 };
  broker.receive.usual = ({ maxRecords }) => {
    const numbers = Array.from({ length: Math.min(maxRecords, total - queue.leased) }, () => String(queue.leased++));
    const leases = numbers.map((receipt) => ({ receipt, record: { value: Buffer.from(receipt) } }));
    return leases.length > 0 ? { leases, leaseMs: 60_000, ...fields } : never();
  };
  return queue;
}

const count = (broker: FakeBroker, action: string) => broker.settled.filter((each) => each.startsWith(action)).length;

describe("jobs", SUITE, () => {
  it("are prefetched and settled in bulk if they are quick", async () => {
    await using broker = await FakeBroker.start();
    serve(broker, 5_000, { mayPrefetch: true });
    void broker.client.work("t", string, GROUP, () => {});
    await broker.until(() => broker.settled.length === 5_000);
    assert.ok(broker.receive.calls.length < 500 && broker.settle.calls.length < 500);
    assert.equal(broker.receive.calls[0]!.maxRecords, 1);
    assert.match(broker.settle.calls[0]!.worker!.process, new RegExp(`:${process.pid}$`));
  });

  it("are not prefetched if they are slow", async () => {
    await using broker = await FakeBroker.start();
    const queue = serve(broker, 4, { mayPrefetch: true });
    const held: number[] = [];
    void broker.client.work("t", json<number>(), GROUP, ({ value }) =>
      sleep(250).then(() => held.push(queue.leased - value)),
    );
    await broker.until(() => broker.settled.length === 4);
    assert.deepEqual(held, [1, 1, 1, 1]);
  });

  for (const cause of ["a slow job", "a stop"]) {
    it(`are released after ${cause}`, async () => {
      await using broker = await FakeBroker.start();
      const queue = serve(broker, 100_000, { mayPrefetch: true });
      const [stop, slow] = [new AbortController(), gate()];
      let started = 0;
      const working = broker.client.work("t", string, { ...GROUP, signal: stop.signal }, () => {
        if (++started === 100 && cause === "a stop") stop.abort();
        return started === 100 && slow.opened;
      });
      await broker.until(
        () => started === 100 && count(broker, "RELEASE") === queue.leased - 100 && queue.leased > 100,
      );
      stop.abort();
      slow.open();
      await working;
      assert.equal(count(broker, "ACKNOWLEDGE"), 100);
    });
  }

  it("that may crash the worker do not wait for the sends of earlier ones", async () => {
    await using broker = await FakeBroker.start();
    serve(broker, 2);
    const [producer, stored, { usual }] = [broker.client.producer("u", string), gate(), broker.send];
    broker.send.usual = (request) => stored.opened.then(() => usual(request));
    void broker.client.work("t", string, GROUP, ({ value }) =>
      value === "0" ? void producer.send("") : stored.open(),
    );
    await broker.until(() => count(broker, "ACKNOWLEDGE") === 2);
  });

  it("that may crash the worker start only after earlier ones are settled", async () => {
    await using broker = await FakeBroker.start();
    serve(broker, 2);
    const { usual } = broker.settle;
    const events: string[] = [];
    broker.settle.usual = (request) => sleep(100).then(() => (events.push("settled"), usual(request)));
    void broker.client.work("t", string, GROUP, ({ value }) => events.push(value));
    await eventually(() => events.length >= 3);
    assert.deepEqual(events.slice(0, 3), ["0", "settled", "1"]);
  });

  it("fail at the lower time limit, and only so many hung handlers give up their slots", async () => {
    await using broker = await FakeBroker.start();
    serve(broker, 1_000, { timeLimitMs: 1n });
    const hung = gate();
    const jobs: Job<string>[] = [];
    const options = { ...GROUP, concurrency: 50, timeLimitMs: 60_000 };
    void broker.client.work("t", string, options, (job) => jobs.push(job) <= 150 && hung.opened);
    await broker.until(() => broker.settled.length === 150);
    await sleep(200);
    assert.deepEqual([jobs.length, count(broker, "RETRY TimeLimitExceeded: ")], [150, 150]);
    assert.match(String(broker.warnings), /ignore their signal/);
    assert.ok(jobs[0]!.signal.aborted);
    await assert.rejects(jobs[0]!.ack(), /already settled/);
    hung.open();
    await eventually(() => jobs.length > 150);
  });

  it("report the class and the stacks of an error, but not its properties", async () => {
    await using broker = await FakeBroker.start();
    serve(broker, 2);
    void broker.client.work("t", string, GROUP, function lookUp({ value }) {
      if (value === "1") throw Object.assign(new BadAddress("named"), { name: "Chosen" });
      throw Object.assign(new BadAddress("no street", { cause: new RangeError("deeper") }), { password: "secret" });
    });
    await broker.until(() => broker.settled.length === 2);
    assert.deepEqual(broker.settled, ["RETRY BadAddress: no street", "RETRY Chosen: named"]);
    const { traceback } = broker.settle.calls[0]!.actions[0]!;
    assert.match(traceback, /^BadAddress: no street\n.*lookUp[^]*Caused by: RangeError: deeper/);
    assert.doesNotMatch(traceback, /secret/);
  });

  it("are retried if a send fails before an explicit ack or a transaction", async () => {
    await using broker = await FakeBroker.start();
    serve(broker, 2);
    const producer = broker.client.producer("u", json());
    const errors: string[] = [];
    void broker.client.work("t", string, GROUP, async (job) => {
      producer.send(undefined);
      await (job.value === "0" ? job.ack() : job.transact([])).catch(({ name }) => errors.push(name));
    });
    await broker.until(() => broker.settled.length === 2);
    assert.deepEqual([count(broker, "RETRY InvalidRecord"), broker.transact.calls], [2, []]);
    assert.deepEqual(errors, ["InvalidRecord", "InvalidRecord"]);
    await assert.rejects(producer.flush());
  });

  for (const ending of ["return", "ack", "transact"]) {
    it(`are released at their ${ending} after a neighbour's failure, which their flush leaves alone`, async () => {
      await using broker = await FakeBroker.start();
      serve(broker, 2);
      const producer = broker.client.producer("u", json());
      const second = gate();
      let result: unknown;
      const handler: Handler<string> = async (job) => {
        if (job.value === "0") return second.opened.then(() => void producer.send(undefined));
        second.open();
        await sleep(1);
        await producer.flush();
        if (ending === "ack") result = await job.ack().catch(() => false);
        if (ending === "transact") result = await job.transact([]);
      };
      void broker.client.work("t", string, { ...GROUP, concurrency: 2 }, handler);
      await broker.until(() => broker.settled.length === 2);
      assert.deepEqual([count(broker, "RETRY"), count(broker, "RELEASE"), broker.transact.calls], [1, 1, []]);
      if (ending !== "return") await eventually(() => result === false);
      await assert.rejects(producer.flush());
    });
  }

  it("are failed by a send in the context of a finished handler", async () => {
    await using broker = await FakeBroker.start();
    serve(broker, 2);
    const producer = broker.client.producer("u", json());
    const [second, sent] = [gate(), gate()];
    void broker.client.work("t", string, GROUP, ({ value }) => {
      if (value === "1") return (second.open(), sent.opened);
      void second.opened.then(() => void producer.send(undefined)).then(sent.open);
    });
    await broker.until(() => broker.settled.length === 2);
    assert.match(String(broker.settled), /^ACKNOWLEDGE,RETRY InvalidRecord/);
    await assert.rejects(producer.flush());
  });
});

describe("a unit test of a handler", () => {
  it("sees the outcome of a job", async () => {
    const handler: Handler<string> = async (job) => {
      if (job.value === "throw") throw new BadAddress("no street");
      if (job.value === "reject") return job.reject(`delivery ${job.deliveryCount}`);
      if (job.value === "later") return job.retry({ delayMs: 5 });
      await job.extend(1_000);
      await job.transact([output("u", json(), job.value === "bad output" ? undefined : String(job.key))]);
    };
    const run = async (value: string) => {
      const { outcome, reason, delayMs, outputs } = await runJob(handler, value, { key: "k", deliveryCount: 2 });
      return [outcome, reason.slice(0, 13), delayMs, outputs.map((each) => each.value)];
    };
    assert.deepEqual(await run("fine"), ["acknowledged", "", undefined, ["k"]]);
    assert.deepEqual(await run("throw"), ["retried", "BadAddress: n", undefined, []]);
    assert.deepEqual(await run("reject"), ["rejected", "delivery 2", undefined, []]);
    assert.deepEqual(await run("later"), ["retried", "", 5, []]);
    assert.deepEqual(await run("bad output"), ["retried", "InvalidRecord", undefined, []]);
  });

  it("sees whether a message is acknowledged", () => {
    const message = testMessage(1, { headers: { a: "b" } });
    assert.deepEqual([message.acknowledged, String(message.headers)], [false, "a,b"]);
    message.ack();
    assert.ok(message.acknowledged);
  });
});
