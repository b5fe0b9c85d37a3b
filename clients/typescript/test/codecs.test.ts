import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { test, type TestContext } from "node:test";
import { create } from "@bufbuild/protobuf";
import { DoubleValueSchema, Int64ValueSchema } from "@bufbuild/protobuf/wkt";
import { json, jsonReader, protobuf, protobufReader, SchemaRegistry } from "../src/index.js";

const hex = (text: string) => Buffer.from(text.replaceAll(" ", ""), "hex");
const read = (text: string) => json().decode(Buffer.from(text));
const written = (value: unknown) => json().encode(value)!.toString();

test("JSON keeps every digit of an integer", () => {
  const text =
    '{"a":[9007199254740993,-9223372036854775808,9007199254740991],"b":"\\"9007199254740993","c":0.30000000000000004}';
  const value = { a: [2n ** 53n + 1n, -(2n ** 63n), 2 ** 53 - 1], b: '"9007199254740993', c: 0.1 + 0.2 };
  assert.deepEqual(read(text), value);
  assert.equal(written(value), text);
  assert.equal(read("18446744073709551615"), 2n ** 64n - 1n);
  assert.equal(read("9007199254740993.5e3"), 9007199254740993.5e3);
  assert.equal(written([2 ** 60, 1e20, 5n]), "[1152921504606846976,1e+20,5]");
  assert.throws(() => read("{9007199254740993:1}"), SyntaxError);
  assert.throws(() => written(undefined), TypeError);
});

test("a large integer is found behind millions of escapes", () => {
  const value = ["\n".repeat(4_000_000), 2n ** 60n];
  assert.deepEqual(read(written(value)), value);
});

test("plain and framed codecs refuse each other's values", () => {
  assert.throws(() => json().decode(hex("00 00000007 31")), /registry codec/);
  assert.throws(() => protobuf(DoubleValueSchema).decode(hex("00 00000007 00")), /registry codec/);
  assert.throws(() => jsonReader().decode(Buffer.from("123456")), /without a registry/);
  assert.throws(() => jsonReader().decode(hex("00 00000007 00")), /not JSON/);
  for (const rest of ["", "7b7d", "02", "feffffff0f"]) {
    assert.throws(() => protobufReader(DoubleValueSchema).decode(hex(`00 00000007 ${rest}`)), /not Protobuf/);
  }
  assert.throws(() => jsonReader().encode(1), /only reads/);
});

test("Protobuf refuses other messages", () => {
  const value = create(Int64ValueSchema, { value: -(2n ** 63n) });
  const codec = protobuf(Int64ValueSchema);
  assert.deepEqual(codec.decode(Buffer.from(codec.encode(value)!)), value);
  assert.throws(() => protobuf(DoubleValueSchema).encode(value as never), /expected a google.protobuf.DoubleValue/);
  assert.equal(protobufReader(Int64ValueSchema).decode(hex("00 00000007 0204 0805")).value, 5n);
  assert.throws(() => protobufReader(Int64ValueSchema).decode(hex("00 00000007 0206 0805")), /message \[3\]/);
});

/** A server that never responds if `answer` returns nothing. */
async function serve(t: TestContext, answer: (request: IncomingMessage) => [number, object] | void) {
  const server = createServer((request, response) => {
    const [status, body] = answer(request) ?? [];
    if (status) response.writeHead(status, { location: "/elsewhere" }).end(JSON.stringify(body));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

test("a request passes a frozen address and a failure, with the password of the moment", async (t) => {
  const folder = await mkdtemp(`${tmpdir()}/registry-`);
  t.after(() => rm(folder, { recursive: true }));
  const logins: string[] = [];
  const frozen = await serve(t, () => {});
  const working = await serve(t, ({ headers }) => {
    logins.push(atob(headers.authorization!.slice("Basic ".length)));
    return logins.length === 2 ? [503, {}] : [200, { id: 7, schemaType: "JSON" }];
  });
  const options = { user: "app", passwordFile: `${folder}/password` };
  await writeFile(options.passwordFile, "old \n");
  await new SchemaRegistry(`${frozen}, ${working}/`, { ...options, timeoutMs: 4_000 }).json({ topic: "t" });
  await writeFile(options.passwordFile, "new");
  const codec = await new SchemaRegistry(working, options).json({ topic: "t" });
  assert.deepEqual(codec.encode(1), hex("00 00000007 31"));
  assert.deepEqual(logins, ["app:old ", "app:new", "app:new"]);
});

test("responses become errors", async (t) => {
  const cases: [number, object, string][] = [
    [409, { message: "x" }, "IncompatibleSchema"],
    [401, {}, "RegistryAccessDenied"],
    [404, { error_code: 40401 }, "SchemaNotFound"],
    [404, {}, "RegistryRefused"],
    [307, {}, "RegistryRefused"],
    [200, {}, "RegistryRefused"],
  ];
  for (const [status, body, name] of cases) {
    const registry = new SchemaRegistry(await serve(t, () => [status, body]));
    await assert.rejects(registry.json({ topic: "t", schema: {} }), { name, message: /subject t-value/ });
  }
  const frozen = await serve(t, () => {});
  const unavailable = { name: "RegistryUnavailable", retriable: true };
  await assert.rejects(new SchemaRegistry(frozen, { timeoutMs: 50 }).json({ topic: "t" }), unavailable);
  const hanging = new SchemaRegistry(frozen, { timeoutMs: 50, token: () => new Promise(() => {}) });
  await assert.rejects(hanging.json({ topic: "t" }), unavailable);
  const signal = AbortSignal.timeout(10);
  await assert.rejects(new SchemaRegistry(frozen).json({ topic: "t", signal }), { name: "TimeoutError" });
});

test("bad settings are refused before any request", () => {
  for (const url of ["", "127.0.0.1:7077", "http://a:b@127.0.0.1", "http://127.0.0.1?x", "http://registry.invalid"]) {
    assert.throws(() => new SchemaRegistry(url, { user: "app" }), { name: "InvalidConfig" });
  }
});
