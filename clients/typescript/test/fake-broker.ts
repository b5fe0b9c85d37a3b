import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import * as grpc from "@grpc/grpc-js";
import { AuthenticationServiceService, WhoAmIResponse } from "../build/logcluster/v1/authentication.js";
import { ReceiptOutcome } from "../build/logcluster/v1/leases.js";
import * as wire from "../build/logcluster/v1/messaging.js";
import { Condition } from "../src/async.js";
import { contentSize, RecordReader, RecordWriter } from "../src/record-format.js";
import { type Client, type ClientOptions, connect } from "../src/index.js";

type Reply<I, O> = (request: I) => wire.DeepPartial<O> | Promise<wire.DeepPartial<O>>;

export const SUITE = { concurrency: true, timeout: 60_000 };
export const GROUP = { group: "g" };
export const RESET = { code: grpc.status.UNAVAILABLE };

/** Polls for something that the broker does not see. */
export async function eventually(predicate: () => unknown): Promise<void> {
  const deadline = performance.now() + 30_000;
  while (!predicate()) {
    assert.ok(performance.now() < deadline, `never true: ${predicate}`);
    await sleep(2);
  }
}

/** A promise that the test ends. */
export function gate() {
  const { promise: opened, resolve: open, reject: fail } = Promise.withResolvers<void>();
  return { opened, open, fail };
}

export function recordsOf({ records }: wire.OutgoingBatch) {
  const found = [];
  for (const reader = new RecordReader(records!.data); reader.next();) {
    const timestamp = Number(records!.baseTimestampMs) + reader.timestampDelta;
    found.push({ ...new RecordReader(reader.data, reader.contentAt).content(), timestamp });
  }
  return found;
}

export const valuesOf = (batch: wire.OutgoingBatch) => recordsOf(batch).map(({ value }) => String(value));

/** A value such as `a:1` has the key `a`. */
export function delivery(log: (string | null)[], firstOffset = 0, fields: Partial<wire.PartitionRecords> = {}) {
  const writer = new RecordWriter(0);
  for (const [offset, text] of log.entries()) {
    const key = text?.match(/^(\w+):/)?.[1];
    const content = {
      key: key ? Buffer.from(key) : null,
      value: text === null ? null : Buffer.from(text),
      headers: [],
    };
    writer.write(content, contentSize(content), offset, 0);
  }
  const batches = [wire.EncodedRecords.create({ data: writer.data, count: log.length })];
  return wire.PartitionRecords.create({
    topic: "t",
    passId: "p",
    firstOffset: BigInt(firstOffset),
    batches,
    ...fields,
  });
}

export const never = () => new Promise<never>(() => {});

/** A status with ErrorInfo, as a broker sends it. */
export function refusal(name: string, facts: Record<string, string> = {}): Partial<grpc.StatusObject> {
  const message = (...fields: [number, string | Uint8Array][]) => {
    const writer = new BinaryWriter();
    for (const [number, data] of fields) writer.tag(number, WireType.LengthDelimited).bytes(Buffer.from(data));
    return Buffer.from(writer.finish());
  };
  const entries = Object.entries({ definite: "true", ...facts }).map(([key, value]) =>
    message([3, message([1, key], [2, value])]),
  );
  const info = Buffer.concat([message([1, name], [2, "logcluster"]), ...entries]);
  const metadata = new grpc.Metadata();
  metadata.set(
    "grpc-status-details-bin",
    message([2, "refused"], [3, message([1, "type/google.rpc.ErrorInfo"], [2, info])]),
  );
  return { code: grpc.status.UNAVAILABLE, metadata };
}

/** A unary method that records its calls. It uses up `replies` before it gives its usual reply. */
class Method<I, O> {
  readonly calls: (I & { peer: string; at: number; metadata: grpc.Metadata })[] = [];
  readonly replies: Reply<I, O>[] = [];

  constructor(
    private changed: Condition,
    private response: wire.MessageFns<O>,
    public usual: Reply<I, O>,
  ) {}

  fail(...errors: Partial<grpc.StatusObject>[]): void {
    this.replies.push(...errors.map((error) => () => Promise.reject(error)));
  }

  handle: grpc.handleUnaryCall<I, O> = (call, done) => {
    this.calls.push({ ...call.request, peer: call.getPeer(), at: performance.now(), metadata: call.metadata });
    this.changed.notify();
    Promise.resolve((this.replies.shift() ?? this.usual)(call.request)).then(
      (reply) => done(null, this.response.create(reply as wire.DeepPartial<O>)),
      done,
    );
  };
}

class FakeStream {
  readonly requests: wire.SubscribeRequest[] = [];

  constructor(readonly call: grpc.ServerDuplexStream<wire.SubscribeRequest, wire.SubscribeResponse>) {}

  get acknowledged(): bigint | undefined {
    return this.requests.flatMap((request) => request.acknowledgements).at(-1)?.offset;
  }

  get isRecalled(): boolean {
    return this.requests.some(({ recalled }) => recalled);
  }

  write(response: wire.DeepPartial<wire.SubscribeResponse>): void {
    this.call.write(wire.SubscribeResponse.create(response));
  }

  fail(error: Partial<grpc.StatusObject>): void {
    this.call.emit("error", error);
  }
}

/** A scripted broker with one partition, and a client that is connected to it. */
export class FakeBroker implements AsyncDisposable {
  readonly #server = new grpc.Server();
  readonly #changed = new Condition();
  #tokens = 0;
  address = "";
  client!: Client;
  /** Each stream delivers these values, from after its first acknowledgement. */
  log: (string | null)[] = ["0", "1", "2"];
  streamRefusal: Partial<grpc.StatusObject> | undefined;
  readonly streams: FakeStream[] = [];
  readonly warnings: Error[] = [];

  layout = wire.TopicLayout.create({
    partitionCount: 1,
    partitioner: "murmur2",
    maxBatchBytes: 2 ** 21,
    maxRequestBytes: 2 ** 22,
  });
  passId = "p";

  readonly open = new Method(this.#changed, wire.OpenProducerResponse, (_: wire.OpenProducerRequest) => ({
    ...this.#token(),
    layout: this.layout,
  }));
  readonly send = new Method(this.#changed, wire.SendBatchesResponse, ({ batches }: wire.SendBatchesRequest) => ({
    layout: this.layout,
    results: batches.map((batch) => this.resultOf(batch)),
  }));
  readonly createTopic = new Method(this.#changed, wire.CreateTopicResponse, ({ name }: wire.CreateTopicRequest) => ({
    topic: { name },
  }));
  readonly receive = new Method(this.#changed, wire.ReceiveResponse, (_: wire.ReceiveRequest) => never());
  readonly settle = new Method(this.#changed, wire.SettleResponse, ({ actions }: wire.SettleRequest) => ({
    outcomes: actions.map(() => ReceiptOutcome.RECEIPT_OUTCOME_DONE),
  }));
  readonly transact = new Method(this.#changed, wire.TransactResponse, (_: wire.TransactRequest) => ({
    ...this.#token(),
    outcome: wire.TransactOutcome.TRANSACT_OUTCOME_COMMITTED,
  }));

  static async start(options: ClientOptions = {}): Promise<FakeBroker> {
    const broker = new FakeBroker();
    const server = broker.#server;
    server.addService(AuthenticationServiceService, {
      whoAmI: new Method(broker.#changed, WhoAmIResponse, () => ({})).handle,
    });
    server.addService(wire.MessagingServiceService, {
      openProducer: broker.open.handle,
      sendBatches: broker.send.handle,
      createTopic: broker.createTopic.handle,
      subscribe: (call: FakeStream["call"]) => broker.#subscribe(new FakeStream(call)),
      receive: broker.receive.handle,
      settle: broker.settle.handle,
      transact: broker.transact.handle,
    });
    const port = await promisify(server.bindAsync).call(server, "127.0.0.1:0", grpc.ServerCredentials.createInsecure());
    broker.address = `127.0.0.1:${port}`;
    broker.client = await connect(broker.address, {
      onWarning: (each) => broker.warnings.push(each),
      ...options,
    }).catch((error) => {
      server.forceShutdown();
      throw error;
    });
    return broker;
  }

  get stream(): FakeStream {
    return this.streams.at(-1)!;
  }

  get sent(): string[][] {
    return this.send.calls.map(({ batches }) => batches.flatMap(valuesOf));
  }

  resultOf({ partitionCount }: wire.OutgoingBatch): wire.DeepPartial<wire.BatchResult> {
    const { BATCH_OUTCOME_STORED, BATCH_OUTCOME_MISROUTED } = wire.BatchOutcome;
    const outcome = partitionCount === this.layout.partitionCount ? BATCH_OUTCOME_STORED : BATCH_OUTCOME_MISROUTED;
    return { outcome, laneToken: this.#token().token };
  }

  get settled(): string[] {
    const actions = this.settle.calls.flatMap((call) => call.actions);
    return actions.map(({ action, reason }) =>
      `${wire.SettleAction[action].replace("SETTLE_ACTION_", "")} ${reason}`.trim(),
    );
  }

  until(predicate: () => boolean): Promise<void> {
    return this.#changed.until(predicate);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.client.close().finally(() => this.#server.forceShutdown());
  }

  #token() {
    return { token: Buffer.from(`token ${++this.#tokens}`) };
  }

  #subscribe(stream: FakeStream): void {
    this.streams.push(stream);
    if (this.streamRefusal) return stream.fail(this.streamRefusal);
    stream.call.on("end", () => stream.call.end());
    stream.call.on("data", (request: wire.SubscribeRequest) => {
      stream.requests.push(request);
      this.#changed.notify();
      if (!request.options && !request.recalled) return stream.write({});
      const offset = stream.acknowledged ?? -1n;
      const source = { topic: "t", passId: this.passId, cursor: Buffer.from(`stream ${this.streams.length}`) };
      stream.write({ partitions: [delivery(this.log, Number(offset) + 1, source)] });
    });
  }
}
