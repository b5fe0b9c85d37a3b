// Writes numbered records with ProduceStream while it reads them back with FetchStream. If the leader fails, both
// continue on the new one, and no record is lost, duplicated or reordered. It must be the topic's only producer.

import { AdminServiceClient, CreateTopicsRequest, type CreateTopicsResponse } from "@logcluster/grpc/admin";
import * as pb from "@logcluster/grpc/data";
import { check, Cluster, responses, unary } from "./cluster.js";

const BATCH_RECORDS = 5;
/** The broker recognizes a retry of the last five batches. */
const BATCHES_IN_FLIGHT = 5;
const HEARTBEAT_MS = 500;

const [bootstrap, topic, countText = "10", ...extra] = process.argv.slice(2);
const count = Number(countText);
if (topic === undefined || extra.length > 0 || !Number.isInteger(count) || count < 1) {
  console.error("usage: main.js HOST:PORT[,...] TOPIC [COUNT]");
  process.exit(2);
}
const cluster = new Cluster(bootstrap.split(","), topic);

try {
  await createTopic();
  const start = await endOffset();
  await Promise.all([produce(), consume(start)]);
  await print(`wrote ${count} records from offset ${start} on\nread ${count} records`);
} catch (error) {
  console.error(`failed: ${error}`);
  process.exit(1);
}

/** Waits for a slow pipe, for which console.log would buffer without limit. */
function print(line: string): Promise<unknown> {
  return new Promise((resolve) => process.stdout.write(`${line}\n`, resolve));
}

function createTopic(): Promise<void> {
  const request = CreateTopicsRequest.create({ topics: [{ name: topic, partitions: 1 }] });
  return cluster.onAnyBroker("create topic", AdminServiceClient, async (admin) => {
    const { topics } = await unary<CreateTopicsResponse>((done) => admin.createTopics(request, done));
    if (topics[0].error?.name !== "TopicAlreadyExists") check(topics[0].error);
  });
}

function endOffset(): Promise<bigint> {
  const position = pb.OffsetPosition.OFFSET_POSITION_LATEST;
  const request = pb.ListOffsetsRequest.create({ partitions: [{ topic, position }] });
  return cluster.onLeader("list offsets", pb.DataServiceClient, async (data) => {
    const { partitions } = await unary<pb.ListOffsetsResponse>((done) => data.listOffsets(request, done));
    check(partitions[0].error);
    return partitions[0].offset!;
  });
}

async function produce(): Promise<void> {
  const producer = await cluster.onAnyBroker("init producer", pb.DataServiceClient, (data) =>
    unary<pb.InitProducerIdResponse>((done) => data.initProducerId(pb.InitProducerIdRequest.create(), done)),
  );
  let acked = 0;
  await cluster.onLeader("produce", pb.DataServiceClient, async (data, alive) => {
    const stream = data.produceStream();
    // Resend everything unacknowledged. The first batch goes alone, in case the leader does not know the producer.
    stream.write(batch(producer, acked));
    let sent = acked + BATCH_RECORDS;
    for await (const { response } of responses<pb.ProduceStreamResponse>(stream)) {
      check(response!.partitions[0].error);
      acked = Math.min(acked + BATCH_RECORDS, count);
      await print(`acknowledged ${acked} records`);
      if (acked === count) return;
      alive();
      for (; sent < Math.min(count, acked + BATCHES_IN_FLIGHT * BATCH_RECORDS); sent += BATCH_RECORDS) {
        stream.write(batch(producer, sent));
      }
    }
  });
}

/** Returns the same records and sequence on every retry. */
function batch(producer: pb.InitProducerIdResponse, first: number): pb.ProduceStreamRequest {
  const records = Array.from({ length: Math.min(BATCH_RECORDS, count - first) }, (_, index) => ({
    key: Buffer.from(`key-${first + index}`),
    value: Buffer.from(`{"from": "typescript", "number": ${first + index}}`),
  }));
  const partitions = [{ topic, records: { records, producer: { ...producer, baseSequence: first } } }];
  return pb.ProduceStreamRequest.create({ request: { acks: pb.Acks.ACKS_ALL, partitions } });
}

function consume(fetchOffset: bigint): Promise<void> {
  let read = 0;
  return cluster.onLeader("fetch", pb.DataServiceClient, async (data, alive) => {
    const request = pb.FetchRequest.create({
      maxWaitMs: HEARTBEAT_MS,
      minBytes: 1,
      format: pb.FetchFormat.FETCH_FORMAT_RECORDS,
      partitions: [{ topic, fetchOffset }],
    });
    for await (const { response } of responses<pb.FetchStreamResponse>(data.fetchStream({ request }))) {
      for (const partition of response?.partitions ?? []) {
        check(partition.error);
        for (const { offset, key, value } of partition.records) {
          if (`${key}` !== `key-${read}`) throw new Error(`offset ${offset} has key ${key}, not key-${read}`);
          await print(`${offset} ${key} ${value}`);
          read++;
        }
        fetchOffset = partition.nextOffset;
      }
      if (read >= count) return;
      alive();
    }
  });
}
