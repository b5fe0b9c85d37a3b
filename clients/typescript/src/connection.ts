import { type ChannelCredentials, credentials, Metadata, type MethodDefinition } from "@grpc/grpc-js";
import { abortable, Deferred, ignore, sleep } from "./async.js";
import { type Attempt, Channel } from "./channel.js";
import { amended, closed, describe, failure, integer, type LogClusterError, toError } from "./errors.js";
import { needsNewConnection, shouldRetry } from "./status.js";

export const ATTEMPT_MS = 5_000;
export const ATTEMPT_MAX_MS = 30_000;
/** The last attempt may take this much longer, so that the broker can still say what is wrong. */
const GRACE_MS = 1_000;
/** A failover is shorter than this. Longer outages are reported, and retried less often. */
const OUTAGE_MS = 5_000;
export const WARNING_INTERVAL_MS = 30_000;
const ADDRESS = /^([\w.-]+|\[[\da-f:.]+\]):\d{1,5}$/i;
const LOOPBACK = /^(localhost|127(\.\d{1,3}){3}|\[::1\]):/i;

/** The contents of PEM files. */
export interface TlsOptions {
  /** By default, Node.js's own CA certificates are trusted. */
  ca?: string | Buffer | undefined;
  /** The client's certificate. */
  cert?: string | Buffer | undefined;
  /** The private key of `cert`. */
  key?: string | Buffer | undefined;
}

export interface ClientOptions {
  tls?: boolean | TlsOptions | undefined;
  /** Credentials require TLS, except on a loopback address. */
  user?: string | undefined;
  password?: string | undefined;
  /** Returns a bearer token. It is called for each request, so it should cache the token. */
  token?: (() => string | Promise<string>) | undefined;
  /** Identifies the application in quotas and logs. */
  clientId?: string | undefined;
  /** How long an operation is retried. The default is 120,000. */
  timeoutMs?: number | undefined;
  /** The start of the IDs that `transact` uses. The default is the user's name and a dot. */
  transactionalIdPrefix?: string | undefined;
  /** Receives problems in the background, such as outages and failed jobs. The default prints them. */
  onWarning?: ((warning: Error) => void) | undefined;
  /** Cancels `connect`. It has no effect afterwards. */
  signal?: AbortSignal | undefined;
}

interface RetryOptions {
  /** In terms of `performance.now()`. */
  deadline?: number;
  attemptMs?: number;
  signal?: AbortSignal;
}

/** Authenticates and retries calls, and replaces the channel when it fails. */
export class Connection {
  readonly timeoutMs: number;
  readonly #addresses: readonly string[];
  readonly #options: ClientOptions;
  readonly #credentials: ChannelCredentials;
  #channel: Channel | undefined;
  #dials = 0;
  #state: "open" | "draining" | "closed" = "open";

  constructor(addresses: readonly string[], options: ClientOptions) {
    validate(addresses, options);
    this.timeoutMs = integer("timeoutMs", options.timeoutMs ?? 120_000, 1);
    this.#addresses = addresses;
    this.#options = { ...options };
    this.#credentials = channelCredentials(options.tls);
  }

  call<I, O>(method: MethodDefinition<I, O>, request: (attempt: Attempt) => I, options?: RetryOptions): Promise<O> {
    return this.retry((attempt) => attempt.channel.unary(method, request(attempt), attempt), options);
  }

  async retry<T>(operation: (attempt: Attempt) => Promise<T>, options: RetryOptions = {}): Promise<T> {
    const { deadline = performance.now() + this.timeoutMs, signal } = options;
    const backoff = new Backoff(this);
    let { attemptMs = ATTEMPT_MS } = options;
    let definite = true;
    for (let isRetry = false; ; isRetry = true) {
      const timeoutMs = Math.min(attemptMs, remainingMs(deadline) + GRACE_MS);
      const startedAt = performance.now();
      let channel: Channel | undefined;
      try {
        const metadata = await this.#metadata(timeoutMs, signal);
        signal?.throwIfAborted();
        channel = this.#dial();
        return await operation({ channel, metadata, timeoutMs, isRetry, signal });
      } catch (thrown) {
        signal?.throwIfAborted();
        const error = toError(thrown);
        definite &&= error.definite;
        if (needsNewConnection(error)) channel?.retire();
        if (!shouldRetry(error) || performance.now() >= deadline) throw amended(error, { definite });
        // A slow link may need more time for a large request.
        if (performance.now() - startedAt > attemptMs / 2) attemptMs = Math.min(2 * attemptMs, ATTEMPT_MAX_MS);
        await backoff.wait(error, deadline, signal);
      }
    }
  }

  warn(context: string, cause: unknown): void {
    const { onWarning = (warning) => process.emitWarning(warning) } = this.#options;
    const warning = new Error(`${context}: ${describe(cause)}`, { cause });
    warning.name = "LogClusterWarning";
    // A failing logger must not disturb the delivery of records.
    Promise.resolve(warning).then(onWarning).catch(ignore);
  }

  get isOpen(): boolean {
    return this.#state === "open";
  }

  /** Signals that no new work is accepted. Calls continue until `close`. */
  drain(): void {
    this.#state = "draining";
  }

  close(): void {
    this.#state = "closed";
    this.#channel?.retire();
  }

  #dial(): Channel {
    if (this.#state === "closed") throw closed("client");
    if (!this.#channel || this.#channel.retired) {
      const address = this.#addresses[this.#dials++ % this.#addresses.length]!;
      this.#channel = new Channel(address, this.#credentials, this.#options.clientId ?? "logcluster-typescript");
    }
    return this.#channel;
  }

  async #metadata(timeoutMs: number, signal?: AbortSignal): Promise<Metadata> {
    const { user, password, token } = this.#options;
    const metadata = new Metadata();
    if (token) metadata.set("authorization", `Bearer ${await fetchToken(token, timeoutMs, signal)}`);
    if (user !== undefined)
      metadata.set("authorization", `Basic ${Buffer.from(`${user}:${password}`).toString("base64")}`);
    return metadata;
  }
}

/** The pauses between the attempts of one operation. */
export class Backoff {
  readonly #connection: Connection;
  #firstFailure: number | undefined;
  #warnAfterMs = OUTAGE_MS;
  #pauseMs = 10;

  constructor(connection: Connection) {
    this.#connection = connection;
  }

  wait(error: LogClusterError, deadline: number, signal?: AbortSignal): Promise<void> {
    this.#firstFailure ??= performance.now();
    const elapsedMs = performance.now() - this.#firstFailure;
    if (elapsedMs >= this.#warnAfterMs) {
      this.#warnAfterMs = elapsedMs + WARNING_INTERVAL_MS;
      this.#connection.warn(`still retrying after ${Math.round(elapsedMs / 1_000)} s`, error);
    }
    this.#pauseMs = Math.min(2 * this.#pauseMs, elapsedMs < OUTAGE_MS ? 200 : 1_000);
    const pauseMs = Math.max((this.#pauseMs * (1 + Math.random())) / 2, Number(error.facts.retry_after_ms) || 0);
    return sleep(Math.min(pauseMs, remainingMs(deadline)), signal);
  }
}

/** At least 1, because 0 means "no limit" to the broker. */
export function remainingMs(deadline: number): number {
  return Math.max(1, Math.ceil(deadline - performance.now()));
}

function validate(addresses: readonly string[], { tls, user, password, token, clientId = "" }: ClientOptions): void {
  if (addresses.length === 0 || !addresses.every((address) => ADDRESS.test(address))) {
    throw failure("InvalidConfig", `an address must have the form host:port, not "${addresses}"`);
  }
  if ((user === undefined) !== (password === undefined) || (token && user !== undefined)) {
    throw failure("InvalidConfig", "set either `user` and `password`, or `token`");
  }
  if ((token || user !== undefined) && !tls && !addresses.every((address) => LOOPBACK.test(address))) {
    throw failure("InvalidConfig", "credentials require TLS, except on a loopback address", { hint: "Set `tls`." });
  }
  if (/[^ -~]/.test(clientId)) throw failure("InvalidConfig", "`clientId` must be printable ASCII");
}

function channelCredentials(tls: ClientOptions["tls"]): ChannelCredentials {
  if (!tls) return credentials.createInsecure();
  const [ca, key, cert] = (tls === true ? [] : [tls.ca, tls.key, tls.cert]).map((pem) => {
    if (pem === undefined) return null;
    if (pem.includes("-----BEGIN")) return Buffer.from(pem);
    throw failure("InvalidConfig", "`tls` takes the contents of PEM files", { hint: "Use `readFileSync(path)`." });
  });
  return credentials.createSsl(ca, key, cert);
}

async function fetchToken(
  provider: () => string | Promise<string>,
  timeoutMs: number,
  signal?: AbortSignal,
): Promise<string> {
  const overdue = new Deferred<never>();
  using _ = setTimeout(overdue.reject, timeoutMs, "it has not returned in time");
  try {
    const token = (await abortable(Promise.race([provider(), overdue.promise]), signal)).trim();
    // The error of grpc-js would quote the token.
    if (/[^ -~]/.test(token)) throw new TypeError("the token is not printable ASCII");
    return token;
  } catch (cause) {
    throw failure("AuthenticationFailed", `the token provider has failed: ${describe(cause)}`, {
      cause,
      retriable: true,
    });
  }
}
