/// <reference lib="esnext.disposable" preserve="true" />
/// <reference types="node" preserve="true" />

export { type Client, connect } from "./client.js";
export { bytes, type Codec, json, nullable, string } from "./codecs.js";
export type { ClientOptions, TlsOptions } from "./connection.js";
export { type ErrorName, LogClusterError, UndecodableRecordError } from "./errors.js";
export type { Job } from "./lease.js";
export type { Producer, SendOptions, SendResult } from "./producer.js";
export type { Message, RecordOptions } from "./records.js";
export type { BatchOptions, SubscribeOptions, Subscription } from "./subscription.js";
export { type Output, output, type TransactOptions } from "./transactions.js";
export type { Handler, WorkOptions } from "./worker.js";
