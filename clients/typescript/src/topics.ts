import type { Abortable } from "node:events";
import * as wire from "../build/logcluster/v1/messaging.js";
import { type Attempt, type Connection, unary } from "./connection.js";
import { checkOptions, integer, toError } from "./errors.js";

const Messaging = wire.MessagingServiceService;
/** Creating many partitions takes longer than other calls. */
const CREATE_ATTEMPT_MS = 15_000;

export interface CreateTopicOptions extends Abortable {
  /** The default is the cluster's. */
  partitions?: number | undefined;
  /** The default is the cluster's. */
  replicationFactor?: number | undefined;
  /** Topic settings, such as `retention.ms`. */
  config?: Readonly<Record<string, string | number | boolean>> | undefined;
  /** Describe an existing topic, unchanged, instead of rejecting with `TopicAlreadyExists`. */
  existOk?: boolean | undefined;
}

export interface TopicInfo {
  name: string;
  /** `leader` is `null` while the partition is offline. */
  partitions: { partition: number; leader: number | null; replicas: number[]; inSync: number[] }[];
  /** The effective settings. Empty without the permission to see them. */
  config: Record<string, string>;
}

export interface PartitionLag {
  topic: string;
  partition: number;
  endOffset: bigint;
  /** For a consumer group, the distance from its offset to the end. For a queue, its unfinished records. */
  lag: bigint;
}

export async function createTopic(connection: Connection, name: string, options: CreateTopicOptions) {
  checkOptions(options, ["partitions", "replicationFactor", "config", "existOk", "signal"]);
  const { partitions, replicationFactor, config = {}, existOk, signal } = options;
  const request = {
    name,
    partitions: partitions === undefined ? 0 : integer("partitions", partitions, 1),
    replicationFactor: replicationFactor === undefined ? 0 : integer("replicationFactor", replicationFactor, 1),
    config: Object.fromEntries(Object.entries(config).map(([key, value]) => [key, String(value)])),
    existOk: existOk === true,
    isRetry: false,
  };
  const create = (attempt: Attempt) =>
    unary(Messaging.createTopic, request, attempt).catch((error) => {
      request.isRetry ||= !toError(error).definite;
      throw error;
    });
  return toTopic(await connection.retry(create, { attemptMs: CREATE_ATTEMPT_MS, signal }));
}

export async function describeTopic(connection: Connection, name: string, { signal }: Abortable) {
  return toTopic(await connection.call(Messaging.describeTopic, () => ({ name }), { signal }));
}

export async function lag(connection: Connection, group: string, { signal }: Abortable): Promise<PartitionLag[]> {
  return (await connection.call(Messaging.describeLag, () => ({ group }), { signal })).partitions;
}

function toTopic({ topic }: wire.DescribeTopicResponse): TopicInfo {
  const { name, partitions, config } = topic!;
  const convert = ({ partition, leaderId, replicaIds, inSyncReplicaIds }: wire.PartitionInfo) => {
    return { partition, leader: leaderId ?? null, replicas: replicaIds, inSync: inSyncReplicaIds };
  };
  return { name, partitions: partitions.map(convert), config };
}
