import type { Abortable } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { createSecureContext, type SecureContextOptions } from "node:tls";
import { credentials, Metadata, type MethodDefinition } from "@grpc/grpc-js";
import { ignore, onAbort } from "./async.js";
import { Channel } from "./channel.js";
import { checkOptions, describe, failure, integer, shouldRetry, toError } from "./errors.js";

export const ATTEMPT_MS = 5_000;
export const WARNING_INTERVAL_MS = 30_000;
const OPTIONS = ["tls", "user", "password", "token", "clientId", "timeoutMs", "transactionalIdPrefix", "onWarning"];
const LOOPBACK = /^(localhost|127(\.\d{1,3}){3}|\[::1\]):\d+$/i;

/** `signal` cancels `connect`, and has no effect afterwards. */
export interface ClientOptions extends Abortable {
  /** `true` trusts Node.js's own CA certificates. `{ ca, cert, key }` takes the contents of PEM files. */
  tls?: boolean | SecureContextOptions | undefined;
  /** Credentials require TLS, except on a loopback address. */
  user?: string | undefined;
  password?: string | undefined;
  /** Returns a bearer token, which replaces `user`. It is called for each request, so it should cache the token. */
  token?: (() => string | Promise<string>) | undefined;
  /** Identifies the application in quotas and logs. */
  clientId?: string | undefined;
  /** How long an operation is retried. The default is 120,000. */
  timeoutMs?: number | undefined;
  /** The start of the IDs of transactions. The default is the user's name and a dot. */
  transactionalIdPrefix?: string | undefined;
  /** Receives problems in the background, such as outages and failed jobs. The default prints them. */
  onWarning?: ((warning: Error) => void) | undefined;
}

export type Attempt = { channel: Channel; metadata: Metadata; timeoutMs: number; isRetry: boolean } & Abortable;
/** Deadlines are in terms of `performance.now()`. */
type Limits = { deadline?: number; attemptMs?: number } & Abortable;

/** At least 1, because 0 means "no limit" to the broker. */
export const remainingMs = (deadline: number) => Math.max(1, Math.ceil(deadline - performance.now()));

/** What the parts of a client share. Authenticates and retries their calls. */
export class Connection {
  readonly timeoutMs: number;
  /** What closing the client has to run. */
  readonly closers = new Set<() => Promise<unknown>>();
  readonly transactionTokens: Buffer[] = [];
  /** A token has been accepted, so a refused one may only be stale. */
  isRenewable = false;
  isClosed = false;
  channel: Channel;
  readonly #dial: () => Channel;

  constructor(
    addresses: string[],
    readonly options: ClientOptions,
  ) {
    checkOptions(options, [...OPTIONS, "signal"]);
    const { tls, user, token, clientId, timeoutMs = 120_000 } = options;
    if ((token || user) && !tls && !addresses.every((address) => LOOPBACK.test(address))) {
      throw failure("InvalidConfig", "credentials require `tls`, except on a loopback address");
    }
    this.timeoutMs = integer("timeoutMs", timeoutMs, 1);
    const context = tls && createSecureContext(tls === true ? {} : tls);
    const security = context ? credentials.createFromSecureContext(context) : credentials.createInsecure();
    let dials = 0;
    this.#dial = () => new Channel(addresses[dials++ % addresses.length]!, security, clientId);
    this.channel = this.#dial();
  }

  checkOpen(): void {
    if (this.isClosed) throw failure("ShuttingDown", "the client is closed");
  }

  call<I, O>(method: MethodDefinition<I, O>, request: (isRetry: boolean) => I, limits?: Limits): Promise<O> {
    return this.retry((attempt) => unary(method, request(attempt.isRetry), attempt), limits);
  }

  async retry<T>(operation: (attempt: Attempt) => Promise<T>, limits: Limits = {}): Promise<T> {
    let { deadline = performance.now() + this.timeoutMs, attemptMs = ATTEMPT_MS, signal } = limits;
    let warnAt = performance.now() + ATTEMPT_MS;
    let definite = true;
    for (let failures = 0; ; failures++) {
      // The last attempt gets another second, so that the broker can still say what is wrong.
      const timeoutMs = Math.min(attemptMs, remainingMs(deadline) + 1_000);
      const startedAt = performance.now();
      try {
        const metadata = await authorization(this.options, timeoutMs, signal);
        signal?.throwIfAborted();
        if (this.channel.lifetime.signal.aborted) this.channel = this.#dial();
        return await operation({ channel: this.channel, metadata, timeoutMs, isRetry: failures > 0, signal });
      } catch (thrown) {
        signal?.throwIfAborted();
        const error = toError(thrown);
        definite &&= error.definite;
        const isStale = this.isRenewable && error.name === "AuthenticationFailed";
        if (!(shouldRetry(error) || isStale) || performance.now() >= deadline) throw toError(error, { definite });
        // A slow link may need more time for a large message.
        if (performance.now() - startedAt > attemptMs / 2) attemptMs = Math.min(2 * attemptMs, 30_000);
        if (performance.now() >= warnAt) {
          warnAt = performance.now() + WARNING_INTERVAL_MS;
          this.warn("still retrying", error);
        }
        const backoffMs = Math.min(10 * 2 ** failures, 100) * (1 + Math.random());
        const pauseMs = Math.max(backoffMs, Number(error.facts.retry_after_ms) || 0);
        await sleep(Math.min(pauseMs, remainingMs(deadline)), null, { signal }).catch(() => signal?.throwIfAborted());
      }
    }
  }

  warn(context: string, cause: unknown): void {
    const { onWarning = (warning) => process.emitWarning(warning.message, "LogClusterWarning") } = this.options;
    const warning = new Error(`${context}: ${describe(cause)}`, { cause });
    // A failing logger must not disturb the delivery of records.
    Promise.resolve(warning).then(onWarning).catch(ignore);
  }
}

export function unary<I, O>(method: MethodDefinition<I, O>, request: I, attempt: Attempt): Promise<O> {
  const { path, requestSerialize: write, responseDeserialize: read } = method;
  const { channel, metadata, timeoutMs, signal } = attempt;
  const options = { deadline: Date.now() + timeoutMs };
  // grpc-js would report an invalid field like a broken connection.
  const payload = write(request);
  return new Promise((resolve, reject) => {
    const call = channel.client.makeUnaryRequest(path, unchanged, read, payload, metadata, options, (error, reply) => {
      listener?.[Symbol.dispose]();
      if (error) reject(signal?.aborted ? signal.reason : channel.failed(error));
      else resolve(reply!);
    });
    const listener = onAbort(signal, () => call.cancel());
  });
}

const unchanged = (payload: Buffer) => payload;

async function authorization({ user, password = "", token }: ClientOptions, timeoutMs: number, signal?: AbortSignal) {
  const metadata = new Metadata();
  if (user) metadata.set("authorization", `Basic ${Buffer.from(`${user}:${password}`).toString("base64")}`);
  if (!token) return metadata;
  let giveUp = ignore;
  const overdue = new Promise<never>((_, reject) => (giveUp = () => reject("it has not returned in time")));
  using _timer = setTimeout(giveUp, timeoutMs);
  using _listener = onAbort(signal, giveUp);
  try {
    const bearer = (await Promise.race([Promise.resolve().then(token), overdue])).trim();
    // The error of grpc-js would quote the token.
    if (/[^ -~]/.test(bearer)) throw new TypeError("the token is not printable ASCII");
    metadata.set("authorization", `Bearer ${bearer}`);
    return metadata;
  } catch (cause) {
    throw failure("AuthenticationFailed", `the token provider failed: ${describe(cause)}`, { cause, retriable: true });
  }
}
