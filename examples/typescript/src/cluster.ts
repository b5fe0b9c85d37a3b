import { isIPv6 } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { type ChannelCredentials, type Client, credentials, type ServiceError, status } from "@grpc/grpc-js";
import type { ErrorDetail } from "@logcluster/grpc/errors";
import { GetMetadataRequest, type GetMetadataResponse, MetadataServiceClient } from "@logcluster/grpc/metadata";

/** A broker that sends nothing for this long counts as failed. */
const SILENCE_MAX_MS = 3_000;
const OUTAGE_MAX_MS = 60_000;
const BACKOFF_MS = 100;
const TRANSIENT = [status.UNAVAILABLE, status.DEADLINE_EXCEEDED, status.CANCELLED, status.RESOURCE_EXHAUSTED];

type Service<C extends Client> = new (address: string, credentials: ChannelCredentials) => C;
/** Uses one broker until it is done or fails. It calls `alive` after each successful response of a stream. */
type Attempt<C, T> = (client: C, alive: () => void) => Promise<T>;
type Call = { cancel(): void };

class RetriableError extends Error {}

/** Finds the leader of a topic's partition 0, and retries. */
export class Cluster {
  constructor(private addresses: string[], private topic: string) {}

  /** Tries the brokers in turn, until the work succeeds or fails permanently. */
  async onAnyBroker<C extends Client, T>(name: string, service: Service<C>, work: Attempt<C, T>): Promise<T> {
    let lastAlive = performance.now();
    const alive = () => (lastAlive = performance.now());
    for (let turn = 0; ; turn++) {
      try {
        return await attempt(this.addresses[turn % this.addresses.length], service, work, alive);
      } catch (error) {
        if (!isRetriable(error as ServiceError) || performance.now() - lastAlive > OUTAGE_MAX_MS) throw error;
        console.error(`retrying ${name}: ${error}`);
        await sleep(BACKOFF_MS);
      }
    }
  }

  /** Looks up the leader before each attempt. */
  onLeader<C extends Client, T>(name: string, service: Service<C>, work: Attempt<C, T>): Promise<T> {
    return this.onAnyBroker(name, MetadataServiceClient, async (via, alive) =>
      attempt(await this.findLeader(via), service, work, alive),
    );
  }

  private async findLeader(via: MetadataServiceClient): Promise<string> {
    const request = GetMetadataRequest.create({ topics: [this.topic] });
    const { brokers, topics } = await unary<GetMetadataResponse>((done) => via.getMetadata(request, done));
    check(topics[0].error);
    // Use all brokers from now on: the bootstrap brokers may be the ones that fail.
    this.addresses = brokers.map(({ host, grpcPort }) => `${isIPv6(host) ? `[${host}]` : host}:${grpcPort}`);
    const leader = brokers.findIndex(({ brokerId }) => brokerId === topics[0].partitions[0].leaderId);
    if (leader < 0) throw new RetriableError("the partition has no leader");
    return this.addresses[leader];
  }
}

async function attempt<C extends Client, T>(address: string, service: Service<C>, work: Attempt<C, T>, alive: () => void) {
  const client = new service(address, credentials.createInsecure());
  try {
    return await work(client, alive);
  } finally {
    client.close();
  }
}

/** Returns the response of a call, which is cancelled if the broker is silent. */
export function unary<T>(start: (done: (error: ServiceError | null, response: T) => void) => Call): Promise<T> {
  let watchdog: NodeJS.Timeout;
  return new Promise<T>((resolve, reject) => {
    const call = start((error, response) => (error ? reject(error) : resolve(response)));
    watchdog = setTimeout(() => call.cancel(), SILENCE_MAX_MS);
  }).finally(() => clearTimeout(watchdog));
}

/** Yields the responses of a stream, which is cancelled if the broker is silent or the caller leaves its loop. */
export async function* responses<T>(stream: AsyncIterable<T> & Call): AsyncGenerator<T> {
  const watchdog = setTimeout(() => stream.cancel(), SILENCE_MAX_MS);
  try {
    for await (const message of stream) {
      yield message;
      watchdog.refresh();
    }
    throw new RetriableError("the stream ended");
  } finally {
    clearTimeout(watchdog);
    stream.cancel();
  }
}

/** Throws the error of one topic or partition in a response. */
export function check(detail: ErrorDetail | undefined): void {
  if (detail) throw new (detail.retriable ? RetriableError : Error)(`${detail.name}: ${detail.message}`);
}

function isRetriable(error: ServiceError): boolean {
  // grpc-js reports some broken connections as INTERNAL. Unlike a broker's errors, those have no details.
  const isReset = error.code === status.INTERNAL && error.metadata.get("grpc-status-details-bin").length === 0;
  return isReset || TRANSIENT.includes(error.code) || error instanceof RetriableError;
}
