// The load generator of bench/matrix for the TypeScript library. steps.py describes its arguments, input and output.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { bytes, connect, output } from "@logcluster/grpc";

const access = JSON.parse(process.argv[3]);
const { user, password } = access;
const options = access.ca_file ? { tls: { ca: readFileSync(access.ca_file) }, user, password } : {};
const client = await connect(access.addresses.join(","), options);

class Step {
  count = 0;
  start;

  constructor(line) {
    Object.assign(this, JSON.parse(line));
    this.values = readFileSync(this.input, "utf8").trim().split("\n").map((value) => Buffer.from(value));
  }

  /** Counts a finished record, and returns whether more are wanted. The first call starts the clock. */
  add() {
    this.start ??= performance.now();
    return ++this.count < this.limit && this.elapsed() < this.seconds;
  }

  elapsed() {
    return (performance.now() - this.start) / 1000;
  }

  /** Returns the arguments of a send. */
  record() {
    const key = `customer-${Math.floor(Math.random() * this.keys)}`;
    return [this.values[this.count % this.values.length], { key, delayMs: this.delay_ms || undefined }];
  }
}

const actions = {
  async write(step) {
    const producer = client.producer(step.name, bytes);
    do {
      if (step.count % 100 === 0) await producer.ready();
      void producer.send(...step.record());
    } while (step.add());
    await producer.flush();
  },

  async call(step) {
    const producer = client.producer(step.name, bytes);
    do await producer.send(...step.record());
    while (step.add());
  },

  async transact(step) {
    const caller = async () => {
      do await client.transact([output(step.name, bytes, ...step.record())]);
      while (step.add());
    };
    await Promise.all(Array.from({ length: step.callers }, caller));
  },

  async read(step) {
    const following = [];
    const subscription = await client.subscribe(step.name, bytes, { group: step.group || undefined });
    for await (const { partition, offset } of subscription) {
      if (offset < following[partition]) throw new Error(`partition ${partition} is out of order at offset ${offset}`);
      following[partition] = offset + 1n;
      if (!step.add()) break;
    }
    await subscription.close();
  },

  async work(step) {
    const stop = new AbortController();
    await client.work(step.name, bytes, { group: step.group, signal: stop.signal }, () => {
      if (!step.add()) stop.abort();
    });
  },
};

console.log("{}");
for await (const line of createInterface({ input: process.stdin })) {
  const step = new Step(line);
  await actions[step.action](step);
  console.log(JSON.stringify({ count: step.count, seconds: step.elapsed() }));
}
