import { type ClientDuplexStream, status, type StatusObject } from "@grpc/grpc-js";
import * as wire from "../build/logcluster/v1/messaging.js";
import { Condition, ignore } from "./async.js";
import type { Channel } from "./channel.js";
import { type Attempt, ATTEMPT_MS } from "./connection.js";
import { type LogClusterError, toError } from "./errors.js";

const TICK_MS = 100;
/** After so many responses, a stream counts as healthy. Even an idle one gets a response every second. */
export const STABLE_RESPONSES = 10;

export interface StreamEvents {
  /** An error that this throws ends the stream. */
  onResponse(response: wire.SubscribeResponse): void;
  onTick(): void;
  onEnd(): void;
}

/** One Subscribe call, and its liveness. */
export class Stream {
  responses = 0;
  hasDelivered = false;
  ended = false;
  error: LogClusterError | undefined;
  sentAt = 0;
  readonly #changed = new Condition();
  readonly #channel: Channel;
  readonly #events: StreamEvents;
  readonly #call: ClientDuplexStream<wire.SubscribeRequest, wire.SubscribeResponse>;
  readonly #timer: NodeJS.Timeout;
  #heardAt = performance.now();
  /** Counted in ticks, so that time in which this process was blocked does not count. */
  #silentMs = 0;

  constructor({ channel, metadata, timeoutMs }: Attempt, events: StreamEvents) {
    this.#channel = channel;
    this.#events = events;
    const { path, requestSerialize, responseDeserialize } = wire.MessagingServiceService.subscribe;
    this.#call = channel.client.makeBidiStreamRequest(path, requestSerialize, responseDeserialize, metadata);
    this.#call.on("data", (response: wire.SubscribeResponse) => this.#onResponse(response));
    this.#call.on("error", ignore); // It repeats the status.
    this.#call.on("status", (result: StatusObject) => {
      if (result.code === status.OK && this.#call.writableEnded) this.end();
      else this.#fail({ ...result, code: result.code || status.UNAVAILABLE });
    });
    this.#timer = setInterval(() => {
      events.onTick();
      // On a slow link, one large response looks like silence, so each retry is more patient at first.
      if ((this.#silentMs += TICK_MS) <= (this.responses < STABLE_RESPONSES ? timeoutMs : ATTEMPT_MS)) return;
      this.#fail({ code: status.DEADLINE_EXCEEDED, details: "the broker is silent" });
    }, TICK_MS);
  }

  get isWritable(): boolean {
    return !this.ended && !this.#call.writableEnded;
  }

  write(request: wire.SubscribeRequest): void {
    this.#call.write(request);
    this.sentAt = performance.now();
  }

  /** Waits for the predicate or the end. Rejects if the stream has failed. */
  async expect(predicate: () => boolean, signal?: AbortSignal): Promise<void> {
    await this.#changed.until(() => this.ended || predicate(), signal);
    if (this.error) throw this.error;
  }

  /** Resolves when the acknowledgements are committed, and the member has left its group. */
  async leave(timeoutMs: number): Promise<void> {
    this.#call.end();
    const overdue = { code: status.DEADLINE_EXCEEDED, details: "the commit is overdue" };
    using _ = setTimeout(() => this.#fail(overdue), timeoutMs);
    await this.expect(() => false);
  }

  end(error?: LogClusterError): void {
    if (this.ended) return;
    // Credentials that have worked may only have expired.
    const hasExpired = error?.name === "AuthenticationFailed" && this.responses > 0;
    this.error = hasExpired ? toError(error, { retriable: true }) : error;
    this.ended = true;
    clearInterval(this.#timer);
    this.#call.cancel();
    this.#events.onEnd();
    this.#changed.notify();
  }

  #fail(result: Partial<StatusObject>): void {
    if (!this.ended) this.end(this.#channel.failed(result, this.#heardAt));
  }

  #onResponse(response: wire.SubscribeResponse): void {
    if (this.ended) return;
    this.#channel.answeredAt = this.#heardAt = performance.now();
    this.#silentMs = 0;
    try {
      this.#events.onResponse(response);
    } catch (error) {
      return this.end(toError(error));
    }
    this.responses++;
    this.hasDelivered ||= response.partitions.length > 0;
    this.#changed.notify();
  }
}
