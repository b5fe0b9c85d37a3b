import { type ClientDuplexStream, status, type StatusObject } from "@grpc/grpc-js";
import * as wire from "../build/logcluster/v1/messaging.js";
import type { Record as StoredRecord } from "../build/logcluster/v1/record.js";
import { Condition, ignore } from "./async.js";
import { type Attempt, ATTEMPT_MS } from "./connection.js";
import { type LogClusterError, toError } from "./errors.js";
import { MiB, sizeOf } from "./records.js";

export const TICK_MS = 100;
/** After so many responses, a stream counts as healthy. Even an idle one gets a response every second. */
export const STABLE_RESPONSES = 10;

export type Delivery = { position: wire.Acknowledgement; record: StoredRecord };
const keyOf = ({ topic, partition }: wire.Acknowledgement) => `${topic}/${partition}`;

/** One Subscribe call: its records, acknowledgements, recalls and liveness. */
export class Stream extends Condition {
  /** The records that the application has taken, and has not acknowledged. */
  current: Delivery[] = [];
  buffer: Delivery[] = [];
  responses = 0;
  ended = false;
  error: LogClusterError | undefined;
  tickedAt = performance.now();
  /** The latest acknowledgement of each partition, also from earlier streams. */
  readonly #positions: Map<string, wire.Acknowledgement>;
  readonly #unsent = new Map<string, wire.Acknowledgement>();
  readonly #call: ClientDuplexStream<wire.SubscribeRequest, wire.SubscribeResponse>;
  readonly #timer: NodeJS.Timeout;
  readonly #windowRecords: number;
  /** The part of the broker's window that the unsent acknowledgements would free. */
  #unsentShare = 0;
  #sentAt = performance.now();
  /** Counted in ticks, so that time in which this process was blocked does not count. */
  #silentMs = 0;
  #recalling = false;

  constructor({ channel, metadata, timeoutMs }: Attempt, options: wire.SubscribeOptions, previous?: Stream) {
    super();
    this.#positions = previous ? previous.#positions : new Map();
    this.#windowRecords = options.maxUnacknowledged;
    const { path, requestSerialize, responseDeserialize } = wire.MessagingServiceService.subscribe;
    this.#call = channel.client.makeBidiStreamRequest(path, requestSerialize, responseDeserialize, metadata);
    this.#call.on("data", (response: wire.SubscribeResponse) => this.#onResponse(response));
    this.#call.on("error", ignore); // It repeats the status.
    this.#call.on("status", (result: StatusObject) => {
      if (this.ended || (result.code === status.OK && this.#call.writableEnded)) this.end();
      else this.end(channel.failed({ ...result, code: result.code || status.UNAVAILABLE }));
    });
    this.#call.write({ options, acknowledgements: [...this.#positions.values()], recalled: false });
    this.#timer = setInterval(() => {
      this.tickedAt = performance.now();
      if (this.#unsent.size > 0 || this.tickedAt - this.#sentAt >= 1_000) this.#flush();
      // On a slow link, one large response looks like silence, so each retry is more patient at first.
      if ((this.#silentMs += TICK_MS) <= (this.responses < STABLE_RESPONSES ? timeoutMs : ATTEMPT_MS)) return;
      this.end(channel.failed({ code: status.DEADLINE_EXCEEDED, details: "the broker is silent" }));
    }, TICK_MS);
  }

  /** Like `until`, but rejects if the stream fails. */
  async expect(predicate: () => boolean, signal?: AbortSignal): Promise<void> {
    await this.until(() => this.ended || predicate(), signal);
    if (this.error) throw this.error;
  }

  /** Acknowledges the current records. Sends what the broker may be waiting for; the timer sends the rest. */
  acknowledge(): void {
    for (const { position, record } of this.current.splice(0)) {
      this.#positions.set(keyOf(position), position);
      this.#unsent.set(keyOf(position), position);
      this.#unsentShare += Math.max(1 / this.#windowRecords, sizeOf(record) / (4 * MiB));
    }
    if (this.#recalling || this.#unsentShare > (this.buffer.length > 0 ? 0.5 : 0)) this.#flush();
  }

  /** Commits the acknowledgements, and leaves the group. */
  async leave({ channel, timeoutMs }: Attempt): Promise<void> {
    this.#flush();
    this.#call.end();
    const overdue = { code: status.DEADLINE_EXCEEDED, details: "the commit is overdue" };
    using _ = setTimeout(() => this.end(channel.failed(overdue)), timeoutMs);
    await this.expect(() => this.ended);
  }

  end(error?: LogClusterError): void {
    // Credentials that have worked may only have expired.
    const hasExpired = error?.name === "AuthenticationFailed" && this.responses > 0;
    this.error ??= hasExpired ? toError(error, { retriable: true }) : error;
    this.ended = true;
    this.buffer = [];
    clearInterval(this.#timer);
    this.#call.cancel();
    this.notify();
  }

  #onResponse({ positions, partitions, recall }: wire.SubscribeResponse): void {
    if (this.ended) return;
    this.responses++;
    this.#silentMs = 0;
    for (const position of positions) this.#positions.set(keyOf(position), position);
    for (const { records, ...source } of partitions) {
      for (const record of records) this.buffer.push({ position: { ...source, offset: record.offset }, record });
    }
    if (recall) {
      this.#recalling = true;
      this.buffer = [];
      this.#flush();
    }
    this.notify();
  }

  #flush(): void {
    if (this.ended || this.#call.writableEnded) return;
    const recalled = this.#recalling && this.current.length === 0;
    this.#call.write({ options: undefined, acknowledgements: [...this.#unsent.values()], recalled });
    if (recalled) this.#recalling = false;
    this.#unsent.clear();
    this.#unsentShare = 0;
    this.#sentAt = performance.now();
  }
}
