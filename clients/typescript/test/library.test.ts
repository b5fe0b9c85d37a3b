// Cases that the conformance suite cannot provoke with real brokers.
import { AsyncResource } from "node:async_hooks";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { status } from "@grpc/grpc-js";
import { ReceiptOutcome } from "../build/logcluster/v1/leases.js";
import { TransactOutcome } from "../build/logcluster/v1/messaging.js";
import { bytes, connect, type Handler, json, output, string } from "../src/index.js";
import { delivery, FakeBroker, GROUP, never, refusal, RESET, SUITE } from "./fake-broker.js";

/** Resolves if the program exits by itself, and without an error. */
function run(program: string) {
  const source = `import { connect, string } from "${new URL("../src/index.js", import.meta.url)}"; ${program}`;
  return promisify(execFile)(process.execPath, ["--input-type=module", "--eval", source], { timeout: 50_000 });
}

describe("a process", SUITE, () => {
  it("sends its records before it exits, and prints failures that nobody awaits", async () => {
    await using broker = await FakeBroker.start();
    broker.send.fail(RESET, RESET, refusal("DiskFull"));
    const { stderr } = await run(`(await connect("${broker.address}")).producer("t", string).send("a");`);
    assert.deepEqual(broker.sent, [["a"], ["a"], ["a"]]);
    assert.match(stderr, /a send to t has failed/);
  });

  it("exits after close, even if a TLS handshake has hung", async () => {
    await using broker = await FakeBroker.start();
    await using frozen = createServer((socket) => socket.resume()).listen(0, "127.0.0.1");
    await once(frozen, "listening");
    await run(`
      await connect("127.0.0.1:${(frozen.address() as AddressInfo).port}", { tls: true, timeoutMs: 1 }).catch(() => {});
      const client = await connect("${broker.address}");
      client.work("t", string, { group: "g" }, () => {});
      await client.subscribe("t", string, { group: "g" });
      await client.close();`);
  });
});

describe("a client", SUITE, () => {
  it("refuses unsafe or mistaken options", async () => {
    await using broker = await FakeBroker.start();
    const { address, client } = broker;
    const unrecognizedLoopback = address.replace("127.0.0.1", "[::ffff:127.0.0.1]");
    for (const mistake of [
      () => connect(unrecognizedLoopback, { user: "a", password: "b" }),
      () => connect(unrecognizedLoopback, { token: () => "a" }),
      () => connect(""),
      () => connect(address, { ssl: true } as never),
      () => client.subscribe("t", string, { groupId: "g" } as never),
      () => client.subscribe("t", string, { start: Date.now() as never }),
      () => client.subscribe("t", GROUP as never),
      () => client.work("t", string, { ...GROUP, lease: 1 } as never, () => {}),
      () => client.subscribe("t", string, { partitions: [2 ** 32] }),
      () => client.work("t", string, { ...GROUP, concurrency: 0 }, () => {}),
      // @ts-expect-error: `json` is not called.
      () => client.work("t", json, GROUP, () => {}),
    ])
      await assert.rejects(mistake, { name: "InvalidConfig" });
  });

  it("names the version that it needs", async () => {
    await using broker = await FakeBroker.start();
    broker.transact.fail({ code: status.UNIMPLEMENTED });
    await assert.rejects(broker.client.transact([]), { name: "UnsupportedVersion", message: /0\.15/ });
  });

  it("honors retry_after_ms, and reconnects only if the broker is at fault", async () => {
    await using broker = await FakeBroker.start();
    broker.transact.fail(
      refusal("Overloaded", { retriable: "true", retry_after_ms: "300" }),
      refusal("RequestTimedOut", { retriable: "true" }),
      refusal("NotReady", { retriable: "true" }),
      RESET,
    );
    await broker.client.transact([]);
    const { calls } = broker.transact;
    assert.ok(calls[1]!.at - calls[0]!.at > 290);
    assert.deepEqual(
      calls.map(({ peer }) => calls.findIndex((call) => call.peer === peer)),
      [0, 0, 0, 3, 4],
    );
  });

  it("gives up on a token provider that hangs", async () => {
    await using broker = await FakeBroker.start();
    await assert.rejects(connect(broker.address, { token: never, timeoutMs: 1 }), /token provider/);
  });
});

describe("a producer", SUITE, () => {
  it("copies its records, and follows sizes and throttling", async () => {
    await using broker = await FakeBroker.start();
    broker.layout.maxRequestBytes = 1;
    broker.send.replies.push(({ batches }) => ({ results: [broker.resultOf(batches[0]!)], throttleMs: 200 }));
    const producer = broker.client.producer("t", bytes);
    const buffer = Buffer.alloc(1);
    for (const letters of ["ab", "cd"]) {
      for (const letter of letters) producer.send(buffer.fill(letter));
      await producer.flush();
    }
    assert.deepEqual(broker.sent, [["a"], ["b"], ["c"], ["d"]]);
    assert.ok(broker.send.calls[1]!.at - broker.send.calls[0]!.at > 190);
  });

  it("abandons the batch of a failed call, and tells every running flush", async () => {
    await using broker = await FakeBroker.start();
    broker.send.fail(RESET, refusal("DiskFull", { code: "1010", topic: "t" }));
    const producer = broker.client.producer("t", string);
    const error = { name: "DiskFull", code: 1010, definite: false, facts: { topic: "t" } };
    await Promise.all(
      [producer.send("a"), producer.flush(), producer.flush()].map((each) => assert.rejects(each, error)),
    );
    await producer.send("b");
    await producer.send("c");
    assert.deepEqual(
      broker.send.calls.map(({ batches: [batch] }) => `${batch!.laneToken}/${batch!.abandonedCount} ${batch!.isRetry}`),
      ["/0 false", "/0 true", "/1 false", "token 2/0 false"],
    );
  });

  it("fails invalid records alone, and reports them when the client closes", async () => {
    await using broker = await FakeBroker.start();
    const producer = broker.client.producer("t", json());
    for (const options of [{ partition: 0.5 }, { timestamp: NaN }, { delayMs: -1 }, {}]) producer.send(1, options);
    producer.send(undefined);
    await assert.rejects(broker.client.close(), { name: "InvalidRecord" });
    assert.deepEqual(broker.sent, [["1"]]);
  });

  it("refuses what it would change or ignore", async () => {
    await using broker = await FakeBroker.start();
    const producer = broker.client.producer("t", string);
    for (const options of [{ key: ["a"] }, { headers: { a: ["b"] } }, { headers: ["ab"] }, { delay: 1 }, "key"]) {
      producer.send("a", options as never);
    }
    producer.send(["a"] as never);
    await assert.rejects(producer.flush(), { name: "InvalidRecord" });
    assert.deepEqual(broker.sent, []);
  });

  it("counts the memory of empty records and headers", async () => {
    await using broker = await FakeBroker.start();
    broker.open.usual = () => Promise.reject(refusal("DiskFull"));
    const producer = broker.client.producer("t", string);
    for (let i = 0; i < 25_000; i++) producer.send("", { headers: { a: "", b: "", c: "" } });
    await assert.rejects(producer.ready({ signal: AbortSignal.abort() }), { name: "AbortError" });
    await assert.rejects(producer.flush());
  });

  it("is not ready while 32 MiB are unconfirmed", async () => {
    await using broker = await FakeBroker.start();
    const opening = new AbortController();
    const opened = once(opening.signal, "abort");
    broker.open.usual = () => opened.then(() => Promise.reject(opening.signal.reason));
    const producer = broker.client.producer("t", bytes);
    for (let i = 0; i < 32; i++) producer.send(Buffer.alloc(2 ** 20));
    await broker.until(() => broker.open.calls.length > 0);
    await assert.rejects(producer.ready({ signal: AbortSignal.timeout(10) }), { name: "TimeoutError" });
    opening.abort(refusal("UnknownServerError", { definite: "false" }));
    await producer.ready();
    await assert.rejects(producer.flush(), { definite: true });
  });
});

describe("a subscription", SUITE, () => {
  it("does not commit the current record after break or an abort", async () => {
    await using broker = await FakeBroker.start();
    for await (const { offset } of await broker.client.subscribe("t", string, GROUP)) if (offset === 1n) break;
    assert.equal(broker.stream.acknowledged, 0n);
    const stop = new AbortController();
    for await (const { offset } of await broker.client.subscribe("t", string, { ...GROUP, signal: stop.signal })) {
      if (offset === 1n) stop.abort();
    }
    assert.equal(broker.stream.acknowledged, 0n);
    const subscription = await broker.client.subscribe("t", string, GROUP);
    assert.equal((await subscription.receive(1))?.length, 1);
    await assert.rejects(subscription.receive(1, stop));
    assert.equal((await subscription.receive(1))?.[0]?.offset, 0n);
  });

  it("sees a failed send once, even while the client closes", async () => {
    await using broker = await FakeBroker.start();
    const producer = broker.client.producer("u", json());
    let closing;
    for await (const { offset } of await broker.client.subscribe("t", string, GROUP)) {
      const sending = producer.send(undefined);
      if (offset === 1n) closing = broker.client.close();
      await sleep(1);
      await assert.rejects(producer.flush(), { name: "InvalidRecord" });
      await producer.flush();
      await assert.rejects(sending, { name: "InvalidRecord" });
    }
    await closing;
  });

  it("answers a recall although the loop never waits for I/O", async () => {
    await using broker = await FakeBroker.start();
    broker.log = Array(1_000).fill("");
    const isRecalled = () => broker.stream.requests.some(({ recalled }) => recalled);
    let expected = 0n;
    for await (const { offset } of await broker.client.subscribe("t", string, GROUP)) {
      assert.equal(offset, expected++);
      if (offset === 0n) broker.stream.write({ recall: true });
      if (isRecalled() || offset === 999n) break;
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
    }
    assert.ok(expected < 1_000n);
  });

  it("outlasts a stale token", async () => {
    let tokens = 0;
    await using broker = await FakeBroker.start({ token: async () => `t${++tokens}` });
    broker.log = [];
    const subscription = await broker.client.subscribe("t", string);
    broker.streamRefusal = refusal("AuthenticationFailed");
    broker.stream.fail(broker.streamRefusal);
    const recover = async () => {
      while (broker.streams.length < 2) await sleep(1);
      [broker.streamRefusal, broker.log] = [undefined, ["a"]];
    };
    await Promise.all([subscription.receive(), recover()]);
    assert.deepEqual(
      broker.streams.slice(0, 2).flatMap(({ call }) => call.metadata.get("authorization")),
      ["Bearer t2", "Bearer t3"],
    );
  });

  it("reports a last commit that has failed", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, GROUP);
    assert.equal((await subscription.receive())?.length, 3);
    broker.streamRefusal = refusal("GroupAuthorizationFailed");
    broker.stream.fail(RESET);
    subscription.ack();
    await assert.rejects(subscription.close(), /commit is not confirmed/);
  });

  it("repeats a decoding error until the application skips the record", async () => {
    await using broker = await FakeBroker.start();
    broker.log = ["0", "{", null, "3"];
    const strict = await broker.client.subscribe("t", json());
    assert.equal((await strict.receive())?.length, 1);
    for (let i = 0; i < 2; i++) await assert.rejects(strict.receive(), /offset 1 of t-0/);
    strict.ack();
    await assert.rejects(strict.batches().next(), /tombstone/);
    strict.ack();
    assert.equal((await strict.receive())?.[0]?.value, 3);
  });

  it("keeps its stream when another call is cancelled", async () => {
    await using broker = await FakeBroker.start();
    await broker.client.subscribe("t", string);
    const stop = new AbortController();
    const working = broker.client.work("t", string, { ...GROUP, signal: stop.signal }, () => {});
    await broker.until(() => broker.receive.calls.length > 0);
    stop.abort();
    await working;
    await broker.client.transact([]);
    assert.equal(broker.transact.calls[0]!.peer, broker.receive.calls[0]!.peer);
  });

  it("warns while it reconnects for longer than the timeout", async () => {
    const stop = new AbortController();
    await using broker = await FakeBroker.start({ timeoutMs: 4_000, onWarning: (warning) => stop.abort(warning) });
    broker.log = [];
    const subscription = await broker.client.subscribe("t", string, { signal: stop.signal });
    broker.streamRefusal = refusal("Overloaded", { retriable: "true" });
    broker.stream.fail(RESET);
    assert.equal(await subscription.receive(), undefined);
    assert.match(stop.signal.reason.message, /still retrying: Overloaded/);
    assert.ok(broker.streams.length < 60);
  });

  it("takes a null group for none", async () => {
    await using broker = await FakeBroker.start();
    await broker.client.subscribe("t", string, { group: null as never });
    assert.equal(broker.stream.requests[0]!.options!.group, "");
  });

  for (const state of ["idle", "reconnecting"]) {
    it(`takes nothing for a receive that is cancelled while ${state}`, async () => {
      await using broker = await FakeBroker.start();
      broker.log = [];
      const subscription = await broker.client.subscribe("t", string, GROUP);
      if (state === "reconnecting") broker.stream.fail(RESET);
      do await assert.rejects(subscription.receive(1, { signal: AbortSignal.timeout(20) }), { name: "TimeoutError" });
      while (state === "reconnecting" && broker.streams.length < 2);
      broker.stream.write({ partitions: [delivery(["a"])] });
      assert.equal((await subscription.receive())?.[0]?.value, "a");
    });
  }

  it("finishes the current record of a loop while the client closes", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, GROUP);
    for await (const { value } of subscription) {
      void broker.client.close();
      await sleep(10);
      void broker.client.producer("u", string).send(value);
      assert.ok(await subscription.transact([]));
    }
    await broker.client.close();
    assert.deepEqual([broker.sent, broker.stream.acknowledged], [[["0"]], 0n]);
  });

  it("gives up the record of a loop that waits for the client to close", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, GROUP);
    for await (const _ of subscription) {
      await broker.client.close();
      assert.equal(await subscription.transact([]), false);
      subscription.ack();
    }
    assert.equal(broker.stream.acknowledged, undefined);
  });

  it("fails a waiting read when another one begins", async () => {
    await using broker = await FakeBroker.start();
    broker.log = [];
    const subscription = await broker.client.subscribe("t", string);
    const [first, second] = [subscription.receive(), subscription.receive()];
    await assert.rejects(first, /one reader/);
    await subscription.close();
    assert.equal(await second, undefined);
  });
});

describe("a transaction", SUITE, () => {
  it("withholds its input if it fails, and can be replaced by another", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, GROUP);
    for (let i = 0; i < 2; i++) {
      assert.equal((await subscription.receive(2))?.[0]?.offset, 0n);
      await assert.rejects(subscription.transact([output("u", json(), Symbol())]), { name: "InvalidRecord" });
    }
    assert.ok(await subscription.transact([]));
    assert.equal((await subscription.receive())?.[0]?.offset, 2n);
  });

  it("holds back the next record, even if it is not awaited", async () => {
    await using broker = await FakeBroker.start();
    broker.transact.replies.push(() =>
      sleep(100).then(() => ({ outcome: TransactOutcome.TRANSACT_OUTCOME_COMMITTED })),
    );
    const subscription = await broker.client.subscribe("t", string, GROUP);
    assert.equal((await subscription.receive(1))?.length, 1);
    void subscription.transact([]);
    assert.equal((await subscription.receive())?.[0]?.offset, 1n);
  });

  it("reuses neither the inputs nor the token after an unknown outcome", async () => {
    await using broker = await FakeBroker.start();
    const subscription = await broker.client.subscribe("t", string, GROUP);
    assert.equal((await subscription.receive())?.length, 3);
    broker.transact.replies.push(() => ({ token: Buffer.from("a"), outcome: TransactOutcome.TRANSACT_OUTCOME_REPEAT }));
    broker.transact.fail({ code: status.UNKNOWN });
    await assert.rejects(subscription.transact([]), { definite: false });
    await assert.rejects(subscription.transact([]), { name: "InvalidRequest" });
    await broker.client.transact([]);
    assert.deepEqual(
      broker.transact.calls.map(({ token, acknowledgements }) => `${token}:${acknowledgements.length}`),
      [":2", "a:2", ":0"],
    );
  });
});

describe("a worker", SUITE, () => {
  const lease = { receipt: "r", record: { value: Buffer.from("job") } };

  function workOnce(broker: FakeBroker, leaseMs: number, handler: Handler<string>): Promise<void> {
    const stop = new AbortController();
    broker.receive.replies.push(() => ({ leases: [lease], leaseMs }));
    return broker.client.work("t", string, { ...GROUP, signal: stop.signal }, (job) => {
      stop.abort();
      return handler(job);
    });
  }

  it("repeats its attempt ID, and names the error of a handler", async () => {
    await using broker = await FakeBroker.start();
    broker.receive.fail(RESET);
    await workOnce(broker, 60_000, () => Promise.reject(new RangeError("bad")));
    const [first, second] = broker.receive.calls;
    assert.deepEqual([first!.isRetry, second!.isRetry, second!.attemptId], [false, true, first!.attemptId]);
    assert.deepEqual(broker.settled, ["RETRY RangeError: bad"]);
  });

  for (const [cause, reply] of Object.entries({
    refused: () => ({ outcomes: [ReceiptOutcome.RECEIPT_OUTCOME_EXPIRED] }),
    unanswered: never,
  })) {
    it(`does not acknowledge a job that stops because its extension is ${cause}`, async () => {
      await using broker = await FakeBroker.start();
      broker.settle.replies.push(reply);
      await workOnce(broker, 300, ({ signal }) => once(signal, "abort"));
      assert.ok(!broker.settled.includes("ACKNOWLEDGE"));
      assert.match(String(broker.warnings), /lease has ended/);
    });
  }

  it("reports a failed settlement that the handler has not awaited", async () => {
    await using broker = await FakeBroker.start();
    broker.settle.fail(refusal("GroupAuthorizationFailed"));
    await assert.rejects(
      workOnce(broker, 60_000, (job) => void job.reject("no")),
      { name: "GroupAuthorizationFailed" },
    );
    assert.deepEqual(broker.settled, ["REJECT no"]);
  });

  it("retries a job whose transaction has failed, unless the handler settles it", async () => {
    await using broker = await FakeBroker.start();
    broker.transact.fail(refusal("DiskFull"), refusal("DiskFull"));
    await workOnce(broker, 60_000, (job) => void job.transact([]));
    await workOnce(broker, 60_000, (job) => job.transact([]).catch(() => job.reject("no")));
    assert.deepEqual(broker.settled, ["RETRY DiskFull: refused", "REJECT no"]);
  });

  it("outlasts a stale token", async () => {
    await using broker = await FakeBroker.start({ token: () => "t" });
    broker.receive.fail(refusal("AuthenticationFailed"));
    await workOnce(broker, 60_000, () => {});
    assert.deepEqual(broker.settled, ["ACKNOWLEDGE"]);
  });

  it("acknowledges only if each send is stored or its failure was seen", async () => {
    await using broker = await FakeBroker.start();
    const [good, bad] = [broker.client.producer("u", json()), broker.client.producer("full", json())];
    const { usual } = broker.send;
    broker.send.usual = (request) => (request.topic === "full" ? Promise.reject(refusal("DiskFull")) : usual(request));
    const loseRaceAndLog = (result: Promise<unknown>) => {
      result.catch((error) => error.message);
      return Promise.race([result, null]).then(() => sleep(20));
    };
    const retried: Handler<string>[] = [
      () => void bad.send(1),
      () => void bad.send(undefined),
      () => Promise.race([bad.send(1), null]),
      () => Promise.race([bad.send(undefined), null]).then(() => sleep(20)),
      () => Promise.race([(async () => await bad.send(undefined))(), null]).then(() => sleep(20)),
      () => Promise.any([bad.send(undefined), sleep(20)]),
      () => (bad.send(undefined), Promise.race([bad.flush(), null]).then(() => sleep(20))),
      () => void good.send(1).then(() => void bad.send(1)),
      () => (bad.send(undefined), good.flush().catch(() => {})),
      () => (bad.send(undefined).catch(() => {}), sleep(1)),
      () => loseRaceAndLog(bad.send(undefined)),
      () => (bad.send(undefined), loseRaceAndLog(bad.flush())),
    ];
    const flushElsewhere = AsyncResource.bind(() => bad.flush());
    const flushing = (isSecond: boolean) => async () => {
      bad.send(1);
      if (isSecond) await assert.rejects(flushElsewhere());
      await assert.rejects(bad.flush());
      await bad.flush();
    };
    const fallback = (value: unknown) => async () => {
      try {
        await bad.send(value);
      } catch {
        await good.send(1);
      }
    };
    const nested = async (depth: number): Promise<void> => await (depth > 0 ? nested(depth - 1) : fallback(1)());
    const seen = [flushing(false), flushing(true), fallback(1), fallback(undefined), () => bad.send(1).catch(() => {})];
    seen.push(() => nested(20));
    for (const handler of [...retried, ...seen]) await workOnce(broker, 60_000, handler);
    await assert.rejects(bad.flush());
    assert.deepEqual(
      broker.settled.map((each) => each.split(" ")[0]),
      [...retried.map(() => "RETRY"), ...seen.map(() => "ACKNOWLEDGE")],
    );
  });

  it("lets a running handler send while the client closes", async () => {
    await using broker = await FakeBroker.start();
    await workOnce(broker, 60_000, async () => {
      void broker.client.close();
      await sleep(10);
      void broker.client.producer("u", string).send("a");
    });
    await broker.client.close();
    assert.deepEqual([broker.sent, broker.settled], [[["a"]], ["ACKNOWLEDGE"]]);
  });
});
