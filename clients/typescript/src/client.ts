import type { Abortable } from "node:events";
import { AuthenticationServiceService as Authentication } from "../build/logcluster/v1/authentication.js";
import { ignore } from "./async.js";
import type { Codec } from "./codecs.js";
import { ATTEMPT_MS, type ClientOptions, Connection } from "./connection.js";
import { checkOptions, failure } from "./errors.js";
import { Producer } from "./producer.js";
import { type SubscribeOptions, Subscription } from "./subscription.js";
import { type Output, transact } from "./transactions.js";
import { type Handler, work, type WorkOptions } from "./worker.js";

/**
 * Connects to a cluster, and verifies the credentials. Gives up after about five seconds.
 *
 * @param address `host:port` of a load balancer or of any broker. Several, separated by commas, are tried in turn.
 */
export async function connect(address: string, options: ClientOptions = {}): Promise<Client> {
  if (!/:\d+$/.test(address)) throw failure("InvalidConfig", `the address must be host:port, not "${address}"`);
  const connection = new Connection(address.split(/\s*,\s*/), options);
  const deadline = performance.now() + Math.min(ATTEMPT_MS, connection.timeoutMs);
  // A short attempt leaves time for another broker if the first one is frozen.
  const limits = { deadline, attemptMs: ATTEMPT_MS / 2, signal: options.signal };
  try {
    await connection.call(Authentication.whoAmI, () => ({}), limits);
    connection.isRenewable = !!options.token;
    return new Client(connection);
  } catch (error) {
    connection.channel.lifetime.abort();
    throw error;
  }
}

/** A connection to a cluster. One client is enough for a process. */
export class Client implements AsyncDisposable {
  readonly #connection: Connection;
  #closing: Promise<void> | undefined;

  /** @internal */
  constructor(connection: Connection) {
    this.#connection = connection;
  }

  /** Returns a producer for an existing topic. Keep it: order and batching apply within one producer. */
  producer<T>(topic: string, codec: Codec<T>): Producer<T> {
    return new Producer(this.#connection, topic, codec);
  }

  /** Starts to read topics. Resolves when the broker has accepted the subscription. */
  async subscribe<T>(topics: string | string[], codec: Codec<T>, options?: SubscribeOptions): Promise<Subscription<T>> {
    this.#connection.checkOpen();
    return new Subscription(this.#connection, [topics].flat(), codec, options ?? {}).start();
  }

  /**
   * Reads a topic as a queue, and calls `handler` for each job.
   *
   * Runs until the signal aborts or the client closes, and then waits for the running handlers. It
   * continues through outages, and rejects on a permanent error.
   */
  async work<T>(topic: string, codec: Codec<T>, options: WorkOptions, handler: Handler<T>): Promise<void> {
    this.#connection.checkOpen();
    checkOptions(options, ["group", "concurrency", "leaseMs", "signal"]);
    return work(this.#connection, { ...options, topic, codec, handler });
  }

  /** Writes all of the outputs, or none. After the signal has aborted, the outcome is unknown. */
  async transact(outputs: Output[], options?: Abortable): Promise<void> {
    await transact(this.#connection, {}, outputs, options);
  }

  /**
   * Stops the workers, commits the subscriptions, flushes the producers, and disconnects. Rejects if a commit
   * or a send has failed. A subscription's loop gets five seconds to finish its current record. A job's handler
   * must not await this, because it would wait for itself.
   */
  readonly close = (): Promise<void> => this.#closing?.catch(ignore) ?? (this.#closing = this.#close());
  readonly [Symbol.asyncDispose] = this.close;

  async #close(): Promise<void> {
    const closeAll = () => Promise.allSettled([...this.#connection.closers].map((close) => close()));
    const results = await closeAll();
    // Handlers could write until now, so a second round follows.
    this.#connection.isClosed = true;
    const failures = [...results, ...(await closeAll())].filter((result) => result.status === "rejected");
    this.#connection.channel.lifetime.abort();
    for (const { reason } of failures.slice(1)) this.#connection.warn("closing the client", reason);
    if (failures[0]) throw failures[0].reason;
  }
}
