// The protocol is described in ../README.md.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import {
  type Client,
  type Codec,
  connect,
  type Job,
  json,
  LogClusterError,
  type Message,
  nullable,
  output,
  type Producer,
  type SendOptions,
  string,
  type Subscription,
} from "@logcluster/grpc";

type Request = Record<string, any>;
type Reader = { subscription: Subscription<unknown>; stop: AbortController; close(): Promise<void> };
type Running = { job: Job<unknown>; resolve(): void; reject(error: Error): void };
type Worker = { started: AsyncIterator<Running>; done: Promise<void>; close(): Promise<void> };

const objects = new Map<number, any>();
const running = new Map<number, AbortController>();

const fromBase64 = (text?: string | null) => (text == null ? null : Buffer.from(text, "base64"));
const toBase64 = (data: Buffer | null) => data && data.toString("base64");
const CODECS: Record<string, Codec<unknown>> = {
  bytes: { encode: fromBase64, decode: toBase64 },
  string,
  json: json(),
};
const codecOf = (request: Request) => nullable(CODECS[request.codec ?? "bytes"]);

function optionsOf(record: Request): SendOptions {
  return {
    key: fromBase64(record.key),
    headers: record.headers?.map(({ name, value }: Request) => [name, fromBase64(value)]),
    timestamp: record.timestamp_ms,
    partition: record.partition,
    delayMs: record.delay_ms,
  };
}

function incoming({ topic, partition, offset, key, value, headers, timestamp }: Message<unknown>) {
  const named = headers.map(([name, data]) => ({ name, value: toBase64(data) }));
  return { topic, partition, offset, key: toBase64(key), value, headers: named, timestamp_ms: timestamp };
}

function failed(error: unknown) {
  if (!(error instanceof LogClusterError)) return { error: { message: String(error) } };
  const [partition, offset] = [error.facts.partition, error.facts.offset].map((fact) => fact && Number(fact));
  const { name, message, code, hint, retriable, definite } = error;
  return { error: { name, message, code, hint, retriable, definite, partition, offset } };
}

function startOf({ latest, offset, timestamp_ms }: Request) {
  if (offset != null) return BigInt(offset);
  if (timestamp_ms != null) return new Date(timestamp_ms);
  return latest ? "latest" : undefined;
}

const ACTIONS: Record<string, (target: any, request: Request, signal: AbortSignal) => unknown> = {
  async connect(_, { id, address, ca_file, user, password, timeout_ms }) {
    const tls = ca_file ? { ca: readFileSync(ca_file) } : false;
    objects.set(id, await connect(address, { tls, user, password, timeoutMs: timeout_ms }));
  },
  producer(client: Client, request) {
    objects.set(request.id, client.producer(request.topic, codecOf(request)));
  },
  async send(producer: Producer<unknown>, { records, wait = true }, signal) {
    const results = records.map((each: Request) => producer.send(each.value ?? null, optionsOf(each)).catch(failed));
    if (!wait) return producer.ready({ signal });
    await producer.flush({ signal }).catch(() => signal.throwIfAborted()); // The results have the failures.
    return Promise.all(results);
  },
  flush: (producer: Producer<unknown>) => producer.flush(),
  async subscribe(client: Client, request) {
    const { id, topic, group, partitions, max_unacknowledged: maxUnacknowledged, skip_deleted: skipDeleted } = request;
    const stop = new AbortController();
    const start = startOf(request);
    const options = { group, partitions, maxUnacknowledged, skipDeleted, start, signal: stop.signal } as const;
    const subscription = await client.subscribe(topic, codecOf(request), options);
    objects.set(id, { subscription, stop, close: () => subscription.close() } satisfies Reader);
  },
  async next({ subscription, stop }: Reader, { batch }, signal) {
    signal.onabort = () => stop.abort();
    return (await subscription.receive(batch ? undefined : 1))?.map(incoming);
  },
  ack: ({ subscription }: Reader) => subscription.ack(),
  work(client: Client, request) {
    const { id, topic, group, concurrency, lease_ms: leaseMs } = request;
    const stop = new AbortController();
    const started = new Readable({ objectMode: true, read() {} });
    const handler = (job: Job<unknown>) =>
      new Promise<void>((resolve, reject) => started.push({ job, resolve, reject } satisfies Running));
    const done = client.work(topic, codecOf(request), { group, concurrency, leaseMs, signal: stop.signal }, handler);
    void Promise.allSettled([done]).then(() => started.push(null));
    const close = () => {
      stop.abort();
      return done;
    };
    objects.set(id, { started: started.iterator(), done, close } satisfies Worker);
  },
  async take(worker: Worker, { id }) {
    const next = await worker.started.next();
    if (next.done) return worker.done;
    objects.set(id, next.value);
    const { job } = next.value;
    return { ...incoming(job), delivery_count: job.deliveryCount };
  },
  settle({ job }: Running, { action, delay_ms: delayMs, reason }) {
    if (action === "ack") return job.ack();
    if (action === "retry") return job.retry({ delayMs, reason });
    return action === "reject" ? job.reject(reason) : job.extend(delayMs);
  },
  finish: ({ resolve, reject }: Running, { fail }) => (fail ? reject(new Error(fail)) : resolve()),
  lost: ({ job }: Running) => job.signal.aborted,
  transact(client: Client, { inputs = [], outputs = [] }) {
    const all = outputs.map((each: Request) => output(each.topic, codecOf({}), each.value ?? null, optionsOf(each)));
    if (inputs.length === 0) return client.transact(all).then(() => true);
    const { job, subscription } = objects.get(inputs[0]);
    return (job ?? subscription).transact(all);
  },
  cancel: (_, { on }) => running.get(on)?.abort(),
  close: (target) => (target.close ? target.close() : target.flush()), // A producer has nothing to release.
};

async function respond(request: Request): Promise<void> {
  const { id, on, do: action } = request;
  const cancel = new AbortController();
  running.set(id, cancel);
  let result;
  try {
    result = { ok: (await ACTIONS[action](objects.get(on), request, cancel.signal)) ?? null };
  } catch (error) {
    result = failed(error);
  }
  running.delete(id);
  console.log(JSON.stringify({ id, ...result }, (_, value) => (typeof value === "bigint" ? Number(value) : value)));
}

for await (const line of createInterface(process.stdin)) void respond(JSON.parse(line));
process.exit();
