import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import dns from "node:dns/promises";
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { describe, it } from "node:test";
import { status } from "@grpc/grpc-js";
import { connect, output, type Propagator, string } from "../src/index.js";
import { eventually, FakeBroker, gate, GROUP, never, recordsOf, refusal, RESET, SUITE } from "./fake-broker.js";

const passwordsOf = (broker: FakeBroker) =>
  broker.transact.calls.map(({ metadata }) => atob(String(metadata.get("authorization")[0]).slice(6)));

describe("a connection", SUITE, () => {
  it("has at most 256 calls in flight, and a cancelled wait takes no slot", async () => {
    await using broker = await FakeBroker.start();
    const { usual } = broker.transact;
    const { opened, open } = gate();
    broker.transact.usual = (request) => opened.then(() => usual(request));
    const calls = Array.from({ length: 400 }, () => broker.client.transact([]));
    await broker.until(() => broker.transact.calls.length >= 256);
    await assert.rejects(broker.client.transact([], { signal: AbortSignal.timeout(200) }), { name: "TimeoutError" });
    assert.equal(broker.transact.calls.filter(({ isRetry }) => !isRetry).length, 256);
    open();
    await Promise.all(calls);
    assert.equal(broker.transact.calls.filter(({ isRetry }) => !isRetry).length, 400);
  });

  it("is kept when the broker sheds load", async () => {
    await using broker = await FakeBroker.start();
    broker.transact.fail({ code: status.CANCELLED }, { code: status.RESOURCE_EXHAUSTED });
    await broker.client.transact([]);
    assert.equal(new Set(broker.transact.calls.map(({ peer }) => peer)).size, 1);
  });

  it("is kept after a timeout if other calls are answered", async () => {
    await using broker = await FakeBroker.start();
    await broker.client.subscribe("t", string);
    broker.transact.replies.push(never);
    await broker.client.transact([]);
    assert.equal(broker.transact.calls[1]!.peer, broker.transact.calls[0]!.peer);
  });

  it("leaves a frozen address of a name", async (t) => {
    await using broker = await FakeBroker.start();
    const port = Number(broker.address.split(":")[1]);
    let frozenConnections = 0;
    await using frozen = createServer((socket) => (frozenConnections++, socket.resume())).listen(port, "127.0.0.2");
    await once(frozen, "listening");
    const { lookup } = dns;
    const found = ["127.0.0.2", "127.0.0.1"].map((address) => ({ address, family: 4 }));
    t.mock.method(dns, "lookup", async (host: string) => (host === "my_brokers" ? found : lookup(host, { all: true })));
    await using _ = await connect(`my_brokers:${port}`);
    assert.equal(frozenConnections, 1);
  });

  it("follows a password file, and does not hurry to repeat a refused password", async (t) => {
    const folder = await mkdtemp(`${tmpdir()}/logcluster-`);
    t.after(() => rm(folder, { recursive: true }));
    const passwordFile = `${folder}/password`;
    await assert.rejects(FakeBroker.start({ user: "u", passwordFile }), {
      name: "AuthenticationFailed",
      retriable: false,
    });
    await writeFile(passwordFile, "old\n");
    await using broker = await FakeBroker.start({ user: "u", passwordFile });
    const { usual } = broker.transact;
    broker.transact.usual = (request) =>
      passwordsOf(broker).at(-1) === "u:old" ? Promise.reject(refusal("AuthenticationFailed")) : usual(request);
    const committing = broker.client.transact([]);
    await broker.until(() => broker.transact.calls.length === 2);
    await writeFile(passwordFile, " new \r\nsecond line");
    await committing;
    const [first, second] = broker.transact.calls;
    assert.ok(second!.at - first!.at > 1_900);
    assert.equal(passwordsOf(broker).at(-1), "u: new ");
  });

  it("retries a refusal with a password function, but not with a fixed password", async () => {
    let count = 0;
    await using renewing = await FakeBroker.start({ user: "u", password: async () => `p${++count}` });
    await using fixed = await FakeBroker.start({ user: "u", password: "p" });
    for (const broker of [renewing, fixed]) broker.transact.fail(refusal("AuthenticationFailed"));
    await renewing.client.transact([]);
    assert.deepEqual(passwordsOf(renewing), ["u:p2", "u:p3"]);
    await assert.rejects(fixed.client.transact([]), { name: "AuthenticationFailed" });
  });

  it("marks the creation of a topic as a retry only if it may have happened", async () => {
    await using broker = await FakeBroker.start();
    broker.createTopic.fail(refusal("NotReady", { retriable: "true" }), RESET);
    await broker.client.createTopic("t");
    assert.deepEqual(
      broker.createTopic.calls.map(({ isRetry }) => isRetry),
      [false, false, true],
    );
  });

  it("cancels handlers when the time for closing is over, and says what is unconfirmed", async () => {
    await using broker = await FakeBroker.start();
    const { client } = broker;
    const signals: AbortSignal[] = [];
    const hang = ({ signal }: { signal: AbortSignal }) => (signals.push(signal), never());
    broker.send.usual = never;
    broker.receive.replies.push(() => ({ leases: [{ record: { value: Buffer.from("") } }], leaseMs: 60_000 }));
    const sending = client.producer("u", string).send("a");
    const running = [client.work("t", string, GROUP, hang), (await client.subscribe("t", string, GROUP)).process(hang)];
    const ended = Promise.allSettled(running);
    await eventually(() => signals.length === 2 && broker.send.calls.length === 1);
    const message = /1 records for u; 1 jobs of g; 1 running handlers and the last commit of g/;
    await assert.rejects(client.close({ timeoutMs: 10 }), { name: "RequestTimedOut", message });
    await assert.rejects(sending, { name: "ShuttingDown", definite: false });
    await ended;
    assert.deepEqual([signals.map(({ aborted }) => aborted), broker.stream.acknowledged], [[true, true], undefined]);
    assert.ok(!broker.settled.includes("ACKNOWLEDGE"));
  });

  it("carries the trace context from a job to its outputs", async () => {
    const trace = new AsyncLocalStorage<string | undefined>();
    const propagator: Propagator = {
      inject: (headers) => void (headers.traceparent = `child of ${trace.getStore()}`),
      run: (headers, callback) => trace.run(headers.traceparent, callback),
    };
    await using broker = await FakeBroker.start({ propagator });
    const record = { value: Buffer.from(""), headers: [{ key: "traceparent", value: Buffer.from("root") }] };
    broker.receive.replies.push(() => ({ leases: [{ record }], leaseMs: 60_000 }));
    const producer = broker.client.producer("u", string);
    void broker.client.work("t", string, GROUP, async (job) => {
      producer.send("a");
      producer.send("b", { headers: { traceparent: "own" } });
      await job.transact([output("u", string, "c")]);
    });
    await broker.until(() => broker.transact.calls.length > 0);
    const sent = recordsOf(broker.send.calls[0]!.batches[0]!).map(({ headers }) => String(headers));
    assert.deepEqual(sent, ["traceparent,child of root", "traceparent,own"]);
    assert.equal(String(broker.transact.calls[0]!.outputs[0]!.records[0]!.headers[0]!.value), "child of root");
  });
});
