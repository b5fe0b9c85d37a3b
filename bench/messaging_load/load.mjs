// The load generator of bench/messaging.py for the TypeScript library; see main.go.
import { randomBytes } from "node:crypto";
import { createInterface } from "node:readline";
import { bytes, connect } from "@logcluster/grpc";

const flags = Object.fromEntries(process.argv.slice(2, -2).map((flag) => flag.slice(1).split("=")));
const { topic } = flags;
const [records, warmUp] = [Number(flags.records), Number(flags["warm-up"])];
const client = await connect(process.argv.at(-1));
const producer = client.producer(topic, bytes);

async function send(count) {
  const value = randomBytes(Number(flags.size));
  const keys = Array.from({ length: Number(flags.keys) }, (_, number) => `customer-${number}`);
  const start = performance.now();
  for (let number = 0; number < count; number++) {
    if (number % 1000 === 0) await producer.ready();
    void producer.send(value, { key: keys[number % keys.length] });
  }
  await producer.flush();
  return start;
}

async function subscribe(count) {
  const following = [];
  let start;
  for await (const batch of (await client.subscribe(topic, bytes, { group: topic })).batches()) {
    start ??= performance.now();
    for (const { partition, offset } of batch) {
      if (offset !== (following[partition] ?? 0n)) throw new Error(`partition ${partition} is out of order at ${offset}`);
      following[partition] = offset + 1n;
    }
    if ((count -= batch.length) === 0) return start;
  }
}

async function work(step, count) {
  const stop = new AbortController();
  const options = { group: `${topic}-${step}`, concurrency: Number(step.slice("work-".length)), signal: stop.signal };
  let start;
  await client.work(topic, bytes, options, () => {
    start ??= performance.now();
    if (--count === 0) stop.abort();
  });
  return start;
}

function report(count, start) {
  console.log(JSON.stringify({ records: count, seconds: (performance.now() - start) / 1000 }));
}

const total = warmUp + records;
report(warmUp, await send(warmUp));
for await (const step of createInterface({ input: process.stdin })) {
  if (step === "send") report(records, await send(records));
  else report(total, await (step === "subscribe" ? subscribe(total) : work(step, total)));
}
