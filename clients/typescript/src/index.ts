/// <reference lib="esnext.disposable" preserve="true" />
/// <reference types="node" preserve="true" />

export { type Client, type CloseOptions, connect } from "./client.js";
export { bytes, type Codec, json, nullable, protobuf, string } from "./codecs.js";
export type { ClientOptions } from "./connection.js";
export type { Delivery } from "./delivery.js";
export { LogClusterError } from "./errors.js";
export type { Job } from "./lease.js";
export type { ProcessOptions } from "./processor.js";
export type { Producer, ReadyOptions } from "./producer.js";
export type { Message, RecordOptions, SendOptions } from "./records.js";
export type { SendResult } from "./send.js";
export { jsonReader, protobufReader, SchemaRegistry, type SubjectOptions } from "./registry.js";
export type { RegistryOptions } from "./registry-http.js";
export type { SubscribeOptions, Subscription } from "./subscription.js";
export type { CreateTopicOptions, PartitionLag, TopicInfo } from "./topics.js";
export type { Propagator } from "./tracing.js";
export { type Output, output } from "./transactions.js";
export type { Handler, WorkOptions } from "./worker.js";
