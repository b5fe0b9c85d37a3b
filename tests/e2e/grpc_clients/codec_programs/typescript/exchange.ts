// See test_codecs_across_languages.py.
import { readFileSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import { create } from "@bufbuild/protobuf";
import { type Codec, connect, jsonReader, protobufReader, SchemaRegistry } from "@logcluster/grpc";
import { MoneySchema } from "./shop/money_pb.js";
import { Order_LineSchema, OrderSchema } from "./shop/order_pb.js";

const line = create(Order_LineSchema, { price: { currencyCode: "€", cents: 2n ** 63n - 1n }, serial: 2n ** 53n + 1n });
const order = create(OrderSchema, {
  counts: { a: -1n },
  id: 2n ** 64n - 1n,
  balance: -(2n ** 63n),
  placedAt: { seconds: 1n, nanos: 2 },
  lines: [line],
  note: "",
});
const sample = { id: 2n ** 64n - 1n, balance: -(2n ** 53n) - 1n, count: 3 };

const [action, address, url, caFile, passwordFile, schema] = process.argv.slice(2);
const registry = new SchemaRegistry(url, { tls: { ca: readFileSync(caFile) }, user: "root", passwordFile });
await using client = await connect(address, { user: "root", password: readFileSync(passwordFile, "utf8") });

async function write<T>(topic: string, codec: Codec<T>, value: T) {
  await client.producer(topic, codec).send(value, { key: "typescript" });
}

async function read<T>(topic: string, codec: Codec<T>, expected: T) {
  for await (const { key, value } of await client.subscribe(topic, codec)) {
    console.log(`${topic} ${key} ${isDeepStrictEqual(value, expected)}`);
    if (`${key}` === "end") return;
  }
}

const printName = (error: Error) => console.log(error.name);

if (action === "write") {
  await write("orders", await registry.protobuf(OrderSchema, { topic: "orders" }), order);
  await write("lines", await registry.protobuf(Order_LineSchema, { topic: "lines" }), line);
  await write("events", await registry.json({ topic: "events", schema }), sample);
  await registry.protobuf(MoneySchema, { topic: "orders" }).catch(printName);
  await registry.protobuf(OrderSchema, { topic: "other", mode: "lookUp" }).catch(printName);
  await registry.json({ topic: "orders" }).catch(printName);
} else {
  await read("orders", await registry.protobuf(OrderSchema, { topic: "orders", mode: "readOnly" }), order);
  await read("lines", protobufReader(Order_LineSchema), line);
  await read("events", jsonReader(), sample);
  // Both messages are the first of their files, so only the subject's versions tell them apart.
  const money = await registry.protobuf(MoneySchema, { topic: "orders", mode: "readOnly" });
  const writer = await registry.protobuf(OrderSchema, { topic: "orders", mode: "lookUp" });
  try {
    money.decode(Buffer.from(writer.encode(create(OrderSchema))!));
  } catch (error) {
    console.log((error as Error).message);
  }
}
