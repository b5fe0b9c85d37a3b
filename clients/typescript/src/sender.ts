import { setTimeout as sleep } from "node:timers/promises";
import * as wire from "../build/logcluster/v1/messaging.js";
import { type Attempt, ATTEMPT_MS, Backoff, type Connection, unary } from "./connection.js";
import { failure, LogClusterError, toError } from "./errors.js";
import { type Batch, checkedLayout, type Lane, Lanes, SEND_BYTES, type Unsent } from "./lanes.js";
import { contentSize } from "./record-format.js";
import { copied, type Draft } from "./records.js";
import type { Send } from "./send.js";

const { BATCH_OUTCOME_STORED, BATCH_OUTCOME_PENDING, BATCH_OUTCOME_MISROUTED } = wire.BatchOutcome;
const TICK_MS = 100;
/** After a response that has stored nothing, in case the broker gave it at once. */
const IDLE_PAUSE_MS = 20;

type Parked = Unsent & { size: number; at: number };
/** One of the two calls that can be in flight. It carries the batches that are in `state`. */
type Line = { state: Batch["state"]; isBusy: boolean; backoff: Backoff };

export interface SenderEvents {
  /** The send has its result. */
  onEnd(send: Send): void;
  /** Memory may have been freed. */
  onProgress(): void;
}

/** Gets a producer's records stored: layouts, calls, retries and timeouts. */
export class Sender {
  /** Absent until the producer is opened. */
  lanes: Lanes | undefined;
  #token: Buffer = Buffer.alloc(0);
  /** Records that wait for a layout, in their order. */
  #parked: Parked[] = [];
  #parkedMemory = 0;
  /** When the latest layout from OpenProducer was requested. It may refuse the records that were parked before. */
  #refreshedAt = 0;
  #isOpening = false;
  /** Once no batch is unconfirmed, all are formed again with this layout. */
  #change: wire.TopicLayout | undefined;
  /** The end of the pause that the quota requires. */
  #resumeAt = 0;
  readonly #lines: Line[];
  #timer: NodeJS.Timeout | undefined;
  #isScheduled = false;

  constructor(
    private readonly connection: Connection,
    private readonly topic: string,
    private readonly events: SenderEvents,
  ) {
    const states = ["new", "unconfirmed"] as const;
    this.#lines = states.map((state) => ({ state, isBusy: false, backoff: new Backoff(connection) }));
  }

  get memory(): number {
    return this.#parkedMemory + (this.lanes?.memory ?? 0);
  }

  get isRouting(): boolean {
    return !!this.lanes && !this.#change && this.#parked.length === 0;
  }

  add(send: Send, record: Draft): void {
    const size = contentSize(record);
    if (this.isRouting && !this.lanes!.refusal(record, size)) this.lanes!.add(send, record, size);
    else this.#park({ send, record: { ...record, ...copied(record) }, size, at: performance.now() });
    // Sends in the same turn of the event loop share a call.
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    setImmediate(() => {
      this.#isScheduled = false;
      this.#advance();
    });
  }

  /** Fails all records. The sender must not be used afterwards. */
  abandon(reason: LogClusterError): void {
    for (const batch of this.lanes?.removeAll() ?? []) this.#fail(batch, reason, batch.state !== "flying");
    this.#failParked(reason, Infinity);
    this.lanes = this.#change = undefined;
    this.#advance();
  }

  #advance(): void {
    if (this.#change) this.#reassign();
    if (!this.#change && !this.#isOpening) this.#placeParked();
    if (!this.#change && !this.#isOpening && this.#parked.length > 0) void this.#open();
    for (const line of this.#lines) {
      if (line.isBusy || performance.now() < this.#resumeAt || (this.#change && line.state === "new")) continue;
      const batches = this.lanes?.choose(line.state);
      if (batches?.length) void this.#transmit(line, this.lanes!, batches);
    }
    if (this.lanes?.active.size) this.#timer ??= setInterval(() => this.#tick(), TICK_MS);
    else this.#timer = void clearInterval(this.#timer);
    this.events.onProgress();
  }

  #park(parked: Parked): void {
    this.#parked.push(parked);
    // Until it is encoded, each part of a record is an object.
    this.#parkedMemory += parked.size + SEND_BYTES * (4 + parked.record.headers.length);
  }

  #takeParked(): Parked[] {
    this.#parkedMemory = 0;
    return this.#parked.splice(0);
  }

  #placeParked(): void {
    if (!this.lanes) return;
    for (const parked of this.#takeParked()) {
      const { send, record, size, at } = parked;
      const refusal = this.lanes.refusal(record, size);
      if (this.#parked.length > 0 || (refusal && at > this.#refreshedAt)) this.#park(parked);
      else if (refusal) this.#failSend(send, refusal);
      else this.lanes.add(send, record, size);
    }
  }

  #failParked(error: LogClusterError, parkedUntil: number): void {
    const unsent = toError(error, { definite: true });
    for (const parked of this.#takeParked()) {
      if (parked.at <= parkedUntil) this.#failSend(parked.send, unsent);
      else this.#park(parked);
    }
  }

  /** Gets the first layout, or a newer one than that which has refused a record. */
  async #open(): Promise<void> {
    const { connection, topic } = this;
    const firstAt = this.#parked[0]!.at;
    const requestedAt = performance.now();
    this.#isOpening = true;
    try {
      const request = () => wire.OpenProducerRequest.create({ topic });
      const limits = { deadline: firstAt + connection.timeoutMs };
      const { token, layout } = await connection.call(wire.MessagingServiceService.openProducer, request, limits);
      if (this.lanes) {
        this.#follow(checkedLayout(layout));
      } else {
        this.lanes = new Lanes(checkedLayout(layout));
        this.#token = token;
      }
      this.#refreshedAt = requestedAt;
    } catch (thrown) {
      const error = toError(thrown);
      if (connection.shouldRetry(error)) this.#failParked(error, firstAt + connection.timeoutMs / 10);
      else this.#failParked(error, Infinity);
    }
    this.#isOpening = false;
    this.#advance();
  }

  #follow(layout: wire.TopicLayout, isMisrouted = false): void {
    if (isMisrouted || this.#change || layout.partitionCount !== this.lanes!.layout.partitionCount) {
      this.#change = layout;
    } else {
      this.lanes!.layout = layout;
    }
  }

  #reassign(): void {
    const lanes = this.lanes!;
    for (const lane of lanes.active) if (lane.batches.first!.state !== "new") return;
    const at = performance.now();
    const unsent = lanes.removeAll().flatMap((batch) => batch.unpack());
    const later = this.#takeParked();
    unsent.sort((a, b) => a.send.sequence - b.send.sequence);
    for (const { send, record } of unsent) this.#park({ send, record, size: contentSize(record), at });
    for (const parked of later) this.#park(parked);
    lanes.layout = this.#change!;
    this.#change = undefined;
  }

  async #transmit(line: Line, lanes: Lanes, batches: Batch[]): Promise<void> {
    const { partitionCount } = lanes.layout;
    const request = { topic: this.topic, token: this.#token, batches: batches.map((b) => b.toWire(partitionCount)) };
    line.isBusy = true;
    for (const batch of batches) {
      batch.seal();
      batch.state = "flying";
    }
    const deadline = Math.min(...batches.map((batch) => this.#deadline(batch)));
    const call = (attempt: Attempt) => unary(wire.MessagingServiceService.sendBatches, request, attempt);
    let pauseMs = 0;
    try {
      const response = await this.connection.attempt(call, line.backoff, { deadline });
      if (lanes !== this.lanes) return;
      pauseMs = this.#onResponse(batches, response);
      line.backoff = new Backoff(this.connection);
    } catch (thrown) {
      if (lanes !== this.lanes) return;
      const error = toError(thrown);
      const shouldRetry = this.connection.shouldRetry(error);
      for (const batch of batches) {
        this.#postpone(batch, error, !error.definite);
        if (!shouldRetry) this.#giveUp(batch.lane, error);
      }
      if (shouldRetry) pauseMs = line.backoff.failed(error);
    }
    this.#expire();
    if (pauseMs > 0) {
      this.#advance();
      await sleep(pauseMs, null, { ref: false });
    }
    line.isBusy = false;
    this.#advance();
  }

  /** Returns the pause before the next call. */
  #onResponse(batches: Batch[], { results, layout, throttleMs }: wire.SendBatchesResponse): number {
    const isIncomplete = (result: wire.BatchResult, index: number) =>
      result.stored.length > 0 && result.stored.length !== batches[index]!.sends.length;
    if (results.length !== batches.length || results.some(isIncomplete)) {
      throw failure("UnknownServerError", "the broker's response does not match the request");
    }
    const isMisrouted = results.some(({ outcome }) => outcome === BATCH_OUTCOME_MISROUTED);
    if (layout || isMisrouted) this.#follow(checkedLayout(layout), isMisrouted);
    if (throttleMs > 0) this.#resumeAt = performance.now() + throttleMs;
    for (const [index, batch] of batches.entries()) this.#onResult(batch, results[index]!);
    return results.some(({ outcome }) => outcome === BATCH_OUTCOME_STORED) ? 0 : IDLE_PAUSE_MS;
  }

  #onResult(batch: Batch, result: wire.BatchResult): void {
    const { lane } = batch;
    const { outcome } = result;
    if (outcome === BATCH_OUTCOME_PENDING) {
      const obstacle = failure("RequestTimedOut", "the records are not confirmed", result.error);
      if (batch.obstacle && performance.now() - batch.sealedAt! > ATTEMPT_MS) this.connection.warnOfOutage(obstacle);
      return this.#postpone(batch, obstacle, true);
    }
    lane.token = result.laneToken;
    lane.abandonedCount = 0;
    if (outcome === BATCH_OUTCOME_MISROUTED) {
      batch.state = "new";
      batch.mayBeStored = false;
      return;
    }
    this.lanes!.removeFirst(lane);
    if (outcome === BATCH_OUTCOME_STORED) return this.#succeed(batch, result);
    const error = failure("UnknownServerError", `the batch has the outcome ${outcome}`, result.error);
    this.#fail(batch, error, error.definite);
  }

  #succeed({ lane, sends }: Batch, { baseOffset, stored, failures }: wire.BatchResult): void {
    const errors = new Map(failures.flatMap((each) => each.indexes.map((i) => [i, new LogClusterError(each.error)])));
    const base = Number(baseOffset);
    lane.progressAt = performance.now();
    for (let index = 0; index < sends.length; index++) {
      const send = sends[index]!;
      const error = errors.size > 0 ? errors.get(index) : undefined;
      if (error) send.fail(error);
      else if (stored.length > 0)
        send.succeed(lane.partition, Number(stored[index]!.offset), stored[index]!.isDuplicate);
      else send.succeed(lane.partition, base < 0 ? -1 : base + index, false);
      this.events.onEnd(send);
    }
  }

  #postpone(batch: Batch, obstacle: LogClusterError, mayBeStored: boolean): void {
    batch.state = "unconfirmed";
    batch.obstacle = obstacle;
    batch.mayBeStored ||= mayBeStored;
  }

  #giveUp(lane: Lane, error: LogClusterError): void {
    const batch = this.lanes!.removeFirst(lane);
    if (batch.state !== "new") lane.abandonedCount++;
    this.#fail(batch, error, true);
  }

  #fail(batch: Batch, cause: LogClusterError, isLastAttemptDefinite: boolean): void {
    const error = toError(cause, { definite: isLastAttemptDefinite && !batch.mayBeStored });
    for (const send of batch.sends) this.#failSend(send, error);
  }

  #failSend(send: Send, error: LogClusterError): void {
    send.fail(error);
    this.events.onEnd(send);
  }

  /** Waiting in the lane counts only while that makes no progress, so that a backlog does not time out. */
  #deadline({ sealedAt = Infinity, lane }: Batch): number {
    return Math.max(sealedAt, lane.progressAt, this.#resumeAt) + this.connection.timeoutMs;
  }

  #tick(): void {
    // The records of a batch time out together, so their ages must be similar.
    const openedBefore = performance.now() - this.connection.timeoutMs / 10;
    for (const { batches } of this.lanes!.active) if (batches.last!.openedAt < openedBefore) batches.last!.seal();
    this.#expire();
    this.#advance();
  }

  #expire(): void {
    const now = performance.now();
    for (const lane of this.lanes!.active) {
      let error = lane.batches.first!.obstacle;
      for (let batch; (batch = lane.batches.first) && batch.state !== "flying" && this.#deadline(batch) <= now;) {
        this.#giveUp(lane, (error ??= failure("RequestTimedOut", `cannot send to ${this.topic} in time`)));
      }
    }
  }
}
