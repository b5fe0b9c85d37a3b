// The protocol is described in ../README.md.
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import {
  type Client,
  type Codec,
  connect,
  type Delivery,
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
  type TopicInfo,
} from "@logcluster/grpc";

type Request = Record<string, any>;
type Reader = {
  subscription: Subscription<unknown>;
  stop: AbortController;
  /** With manual acknowledgements, by partition and offset. */
  held: Map<string, Delivery<unknown>> | undefined;
  close(): Promise<void>;
};
type Running<M = Job<unknown>> = {
  job: M;
  /** Calls a function as the handler. */
  enter<R>(callback: () => R): R;
  resolve(): void;
  reject(error: Error): void;
};
type Worker = { started: AsyncIterator<Running>; done: Promise<void>; close(): Promise<void> };

class BadAddress extends Error {}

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
    priority: record.priority,
    ttlMs: record.ttl_ms,
    messageId: record.message_id,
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

function topicOf({ name, config, partitions }: TopicInfo) {
  return { name, config, partitions: partitions.map(({ inSync, ...rest }) => ({ ...rest, in_sync: inSync })) };
}

/** Starts a worker or concurrent processing, whose handlers wait for `take` and `finish`. */
function serve(run: (handler: (job: unknown) => Promise<void>, signal: AbortSignal) => Promise<void>): Worker {
  const stop = new AbortController();
  const started = new Readable({ objectMode: true, read() {} });
  const handler = (job: unknown) =>
    new Promise<void>((resolve, reject) => {
      started.push({ job, enter: AsyncLocalStorage.snapshot(), resolve, reject } satisfies Running<unknown>);
    });
  const done = run(handler, stop.signal);
  void Promise.allSettled([done]).then(() => started.push(null));
  const close = () => {
    stop.abort();
    return done;
  };
  return { started: started.iterator(), done, close };
}

const ACTIONS: Record<string, (target: any, request: Request, signal: AbortSignal) => unknown> = {
  async connect(_, request) {
    const { id, address, ca_file, user, password } = request;
    const { password_file: passwordFile, client_id: clientId, timeout_ms: timeoutMs } = request;
    const tls = ca_file ? { ca: readFileSync(ca_file) } : false;
    objects.set(id, await connect(address, { tls, user, password, passwordFile, clientId, timeoutMs }));
  },
  create_topic: (client: Client, { name, partitions, config, exist_ok: existOk }) =>
    client.createTopic(name, { partitions, config, existOk }).then(topicOf),
  describe_topic: (client: Client, { name }) => client.describeTopic(name).then(topicOf),
  async lag(client: Client, { group }) {
    return (await client.lag(group)).map(({ endOffset, ...rest }) => ({ ...rest, end_offset: endOffset }));
  },
  producer(client: Client, request) {
    objects.set(request.id, client.producer(request.topic, codecOf(request)));
  },
  send(producer: Producer<unknown>, { records, wait = true, as }, signal) {
    const send = () => {
      const results = (records as Request[]).map((each) => producer.send(each.value ?? null, optionsOf(each)));
      if (!wait) return producer.ready({ signal });
      const cancelled = once(signal, "abort").then(() => signal.throwIfAborted());
      return Promise.race([Promise.all(results.map((result) => result.then(undefined, failed))), cancelled]);
    };
    return as === undefined ? send() : (objects.get(as) as Running).enter(send);
  },
  flush: (producer: Producer<unknown>) => producer.flush(),
  async subscribe(client: Client, request) {
    const { id, topic, group, partitions, max_unacknowledged: maxUnacknowledged, skip_deleted: skipDeleted } = request;
    const stop = new AbortController();
    const start = startOf(request);
    const manualAck = request.manual_ack;
    const options = {
      group,
      partitions,
      maxUnacknowledged,
      skipDeleted,
      manualAck,
      start,
      signal: stop.signal,
    } as const;
    const subscription = await client.subscribe(topic, codecOf(request), options);
    const held = manualAck ? new Map() : undefined;
    objects.set(id, { subscription, stop, held, close: () => subscription.close() } satisfies Reader);
  },
  async next({ subscription, stop, held }: Reader, { batch }, signal) {
    signal.onabort = () => stop.abort();
    const messages = await subscription.receive(batch ? undefined : 1);
    for (const message of messages ?? []) held?.set(`${message.partition}/${message.offset}`, message);
    return messages?.map(incoming);
  },
  ack({ subscription, held }: Reader, { partition, offset }) {
    const name = `${partition}/${offset}`;
    (held?.get(name) ?? subscription).ack();
    held?.delete(name);
  },
  process({ subscription }: Reader, { id, concurrency, retry, time_limit_ms: timeLimitMs }) {
    objects.set(
      id,
      serve((handler, signal) => subscription.process(handler, { concurrency, retry, timeLimitMs, signal })),
    );
  },
  work(client: Client, request) {
    const { id, topic, group, concurrency, lease_ms: leaseMs, time_limit_ms: timeLimitMs } = request;
    const options = { group, concurrency, leaseMs, timeLimitMs };
    objects.set(
      id,
      serve((handler, signal) => client.work(topic, codecOf(request), { ...options, signal }, handler)),
    );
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
  finish({ resolve, reject }: Running, { fail, raise }) {
    if (raise) reject(new BadAddress(fail));
    else if (fail) reject(new Error(fail));
    else resolve();
  },
  lost: ({ job }: Running) => job.signal.aborted,
  transact(client: Client, { inputs = [], outputs = [] }) {
    const all = outputs.map((each: Request) => output(each.topic, codecOf({}), each.value ?? null, optionsOf(each)));
    if (inputs.length === 0) return client.transact(all).then(() => true);
    const { job, subscription } = objects.get(inputs[0]);
    return (job ?? subscription).transact(all);
  },
  cancel: (_, { on }) => running.get(on)?.abort(),
  close(target, { deadline_ms: timeoutMs }) {
    return target.close ? target.close({ timeoutMs }) : target.flush(); // A producer has nothing to release.
  },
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
