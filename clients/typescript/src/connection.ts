import type { Abortable } from "node:events";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { createSecureContext, type SecureContextOptions } from "node:tls";
import { type ChannelCredentials, credentials, Metadata, type MethodDefinition } from "@grpc/grpc-js";
import { Addresses } from "./addresses.js";
import { abortable, ignore, onAbort } from "./async.js";
import { Channel } from "./channel.js";
import { Queue } from "./collections.js";
import { type CredentialOptions, Credentials } from "./credentials.js";
import { checkOptions, describe, failure, integer, type LogClusterError, shouldRetry, toError } from "./errors.js";
import { Outputs } from "./outputs.js";
import type { Propagator } from "./tracing.js";

export const ATTEMPT_MS = 5_000;
export const WARNING_INTERVAL_MS = 30_000;
/** Names this process for operators. */
export const PROCESS = `${hostname().slice(0, 200)}:${process.pid}`;
const CALLS_MAX = 256;
const CREDENTIAL_OPTIONS = ["user", "password", "passwordFile", "token"];
const OPTIONS = ["tls", "clientId", "timeoutMs", "transactionalIdPrefix", "propagator", "onWarning", "signal"];

/** `signal` cancels `connect`, and has no effect afterwards. */
export interface ClientOptions extends CredentialOptions, Abortable {
  /** `true` trusts Node.js's own CA certificates. `{ ca, cert, key }` takes the contents of PEM files. */
  tls?: boolean | SecureContextOptions | undefined;
  /** Identifies the application in quotas and logs. */
  clientId?: string | undefined;
  /** How long an operation is retried. The default is 120,000. */
  timeoutMs?: number | undefined;
  /** The start of the IDs of transactions. The default is the user's name and a dot. */
  transactionalIdPrefix?: string | undefined;
  /** Carries the trace context from sends to handlers. */
  propagator?: Propagator | undefined;
  /** Receives problems in the background, such as outages and failed jobs. The default prints them. */
  onWarning?: ((warning: Error) => void) | undefined;
}

/** Something that closing the client has to finish. */
export interface Part {
  close(): Promise<unknown>;
  /** The time for closing is over. Stops waiting, and says what is unconfirmed. */
  abandon(reason: LogClusterError): string | undefined;
}

export type Attempt = { channel: Channel; metadata: Metadata; timeoutMs: number } & Abortable;
type Operation<T> = (attempt: Attempt) => Promise<T>;

export interface Limits extends Abortable {
  /** In terms of `performance.now()`. */
  deadline?: number | undefined;
  attemptMs?: number;
  /** The call waits for records, so it must not occupy a slot that other calls need. */
  isLasting?: boolean;
}

/** At least 1, because 0 means "no limit" to the broker. */
export const remainingMs = (deadline: number) => Math.max(1, Math.ceil(deadline - performance.now()));

/** What the parts of a client share. Authenticates, limits and retries their calls. */
export class Connection {
  readonly timeoutMs: number;
  readonly parts = new Set<Part>();
  readonly outputs = new Outputs();
  readonly transactionTokens: Buffer[] = [];
  /** No new work is accepted. */
  isClosed = false;
  readonly #addresses: Addresses;
  readonly #credentials: Credentials;
  readonly #security: ChannelCredentials;
  readonly #slotWaiters = new Queue<() => void>();
  #freeSlots = CALLS_MAX;
  #channel: Channel | undefined;
  #dialing: Promise<Channel> | undefined;
  #isDestroyed = false;
  #warnAt = 0;

  constructor(
    address: string,
    readonly options: ClientOptions,
  ) {
    checkOptions(options, [...CREDENTIAL_OPTIONS, ...OPTIONS]);
    const { tls, user, token, propagator, timeoutMs = 120_000 } = options;
    this.#addresses = new Addresses(address);
    this.#credentials = new Credentials(options);
    if ((token || user) && !tls && !this.#addresses.areLoopback) {
      throw failure("InvalidConfig", "credentials require `tls`, except on a loopback address");
    }
    if (propagator && (typeof propagator.inject !== "function" || typeof propagator.run !== "function")) {
      throw failure("InvalidConfig", "a propagator needs the functions `inject` and `run`");
    }
    this.timeoutMs = integer("timeoutMs", timeoutMs, 1);
    const context = tls && createSecureContext(tls === true ? {} : tls);
    this.#security = context ? credentials.createFromSecureContext(context) : credentials.createInsecure();
  }

  checkOpen(): void {
    if (this.isClosed) throw closed();
  }

  /** Ends all calls. */
  destroy(): void {
    this.isClosed = this.#isDestroyed = true;
    this.#channel?.lifetime.abort();
  }

  call<I, O>(method: MethodDefinition<I, O>, request: (isRetry: boolean) => I, limits?: Limits): Promise<O> {
    let attempts = 0;
    return this.retry((attempt) => unary(method, request(attempts++ > 0), attempt), limits);
  }

  async retry<T>(operation: Operation<T>, limits: Limits = {}): Promise<T> {
    const { deadline = performance.now() + this.timeoutMs, signal } = limits;
    const backoff = new Backoff(this, limits.attemptMs);
    for (let definite = true; ;) {
      try {
        return await this.attempt(operation, backoff, { ...limits, deadline });
      } catch (thrown) {
        signal?.throwIfAborted();
        const error = toError(thrown);
        definite &&= error.definite;
        if (!this.shouldRetry(error) || performance.now() >= deadline) throw toError(error, { definite });
        const pauseMs = Math.min(backoff.failed(error), remainingMs(deadline));
        await sleep(pauseMs, null, { signal }).catch(() => signal?.throwIfAborted());
      }
    }
  }

  shouldRetry(error: LogClusterError): boolean {
    return shouldRetry(error) || (this.#credentials.isRenewable && error.name === "AuthenticationFailed");
  }

  /** Runs the operation once. Its time starts when it has a slot. */
  async attempt<T>(operation: Operation<T>, backoff: Backoff, limits: Limits): Promise<T> {
    const { deadline = Infinity, isLasting, signal } = limits;
    const mustWait = !isLasting && this.#freeSlots-- <= 0;
    if (mustWait) await this.#awaitSlot(signal);
    try {
      if (mustWait && performance.now() >= deadline) {
        throw failure("RequestTimedOut", "too many other calls were waiting for the broker", { definite: true });
      }
      // The last attempt gets another second, so that the broker can still say what is wrong.
      return await this.#authorized(operation, Math.min(backoff.start(), remainingMs(deadline) + 1_000), signal);
    } finally {
      if (!isLasting) this.#releaseSlot();
    }
  }

  warn(context: string, cause: unknown): void {
    const { onWarning = (warning) => process.emitWarning(warning.message, "LogClusterWarning") } = this.options;
    const warning = new Error(`${context}: ${describe(cause)}`, { cause });
    // A failing logger must not disturb the delivery of records.
    Promise.resolve(warning).then(onWarning).catch(ignore);
  }

  /** Thousands of calls can be affected by one outage. */
  warnOfOutage(cause: LogClusterError): void {
    if (performance.now() < this.#warnAt) return;
    this.#warnAt = performance.now() + WARNING_INTERVAL_MS;
    this.warn("still retrying", cause);
  }

  async #awaitSlot(signal: AbortSignal | undefined): Promise<void> {
    const slot = new Promise<void>((resolve) => this.#slotWaiters.push(resolve));
    await abortable(slot, signal).catch((error) => {
      void slot.then(() => this.#releaseSlot());
      throw error;
    });
  }

  #releaseSlot(): void {
    this.#freeSlots++;
    this.#slotWaiters.shift()?.();
  }

  async #authorized<T>(operation: Operation<T>, timeoutMs: number, signal: AbortSignal | undefined): Promise<T> {
    if (this.#isDestroyed) throw closed();
    const header = await this.#credentials.header(timeoutMs, signal);
    const metadata = new Metadata();
    if (header) metadata.set("authorization", header);
    let channel = this.#channel;
    while (!channel || channel.lifetime.signal.aborted) {
      this.#dialing ??= this.#dial(timeoutMs).finally(() => (this.#dialing = undefined));
      channel = await abortable(this.#dialing, signal);
    }
    signal?.throwIfAborted();
    try {
      const result = await operation({ channel, metadata, timeoutMs, signal });
      this.#credentials.accepted(header);
      return result;
    } catch (thrown) {
      const error = toError(thrown);
      if (error.name === "AuthenticationFailed") this.#credentials.refused(header, error);
      throw thrown;
    }
  }

  async #dial(timeoutMs: number): Promise<Channel> {
    const endpoint = await this.#addresses.next(timeoutMs);
    if (this.#isDestroyed) throw closed();
    return (this.#channel = new Channel(endpoint, this.#security, this.options.clientId));
  }
}

export const closed = () => failure("ShuttingDown", "the client is closed");

/** The patience and the pauses of consecutive attempts. */
export class Backoff {
  #failures = 0;
  #firstAt: number | undefined;
  #startedAt = 0;

  constructor(
    private readonly connection: Connection,
    private attemptMs = ATTEMPT_MS,
  ) {}

  /** Returns the time for the attempt. */
  start(): number {
    this.#startedAt = performance.now();
    this.#firstAt ??= this.#startedAt;
    return this.attemptMs;
  }

  /** Returns the pause before the next attempt. */
  failed(error: LogClusterError): number {
    const now = performance.now();
    // A slow link may need more time for a large message.
    if (now - this.#startedAt > this.attemptMs / 2) this.attemptMs = Math.min(2 * this.attemptMs, 30_000);
    if (now - (this.#firstAt ?? now) >= ATTEMPT_MS) this.connection.warnOfOutage(error);
    // Another broker can replace a failed one at once, but an overloaded one needs relief.
    const [firstMs, longestMs] = error.name === "Overloaded" ? [50, 2_000] : [10, 100];
    const pauseMs = Math.min(firstMs * 2 ** this.#failures++, longestMs) * (1 + Math.random());
    return Math.max(pauseMs, Number(error.facts.retry_after_ms) || 0);
  }
}

export function unary<I, O>(method: MethodDefinition<I, O>, request: I, attempt: Attempt): Promise<O> {
  const { path, requestSerialize: write, responseDeserialize: read } = method;
  const { channel, metadata, timeoutMs, signal } = attempt;
  // grpc-js would report an invalid field like a broken connection.
  const payload = write(request);
  const options = { deadline: Date.now() + timeoutMs };
  const startedAt = performance.now();
  return new Promise((resolve, reject) => {
    const call = channel.client.makeUnaryRequest(path, unchanged, read, payload, metadata, options, (error, reply) => {
      listener?.[Symbol.dispose]();
      if (error) return reject(signal?.aborted ? signal.reason : channel.failed(error, startedAt));
      channel.answeredAt = performance.now();
      resolve(reply!);
    });
    const listener = onAbort(signal, () => call.cancel());
  });
}

const unchanged = (payload: Buffer) => payload;
