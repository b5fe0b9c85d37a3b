/// <reference lib="esnext.disposable" preserve="true" />
/// <reference types="node" preserve="true" />

export { type Client, connect } from "./client.js";
export { bytes, type Codec, json, nullable, protobuf, string } from "./codecs.js";
export type { ClientOptions } from "./connection.js";
export { LogClusterError } from "./errors.js";
export type { Producer, SendOptions, SendResult } from "./producer.js";
export type { Message, RecordOptions } from "./records.js";
export { jsonReader, protobufReader, SchemaRegistry, type SubjectOptions } from "./registry.js";
export type { RegistryOptions } from "./registry-http.js";
export type { SubscribeOptions, Subscription } from "./subscription.js";
export { type Output, output } from "./transactions.js";
export type { Handler, Job, WorkOptions } from "./worker.js";
