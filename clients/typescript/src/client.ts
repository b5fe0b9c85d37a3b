import { AuthenticationServiceService as Authentication } from "../build/logcluster/v1/authentication.js";
import { ignore } from "./async.js";
import type { Codec } from "./codecs.js";
import { type ClientOptions, Connection } from "./connection.js";
import { closed, failure, nonEmpty } from "./errors.js";
import { Producer } from "./producer.js";
import { type SubscribeOptions, Subscription } from "./subscription.js";
import { type InputSource, Transactions, type TransactOptions } from "./transactions.js";
import { type Handler, Worker, type WorkOptions } from "./worker.js";

const CONNECT_MS = 5_000;

/**
 * Connects to a cluster, and verifies the credentials. Gives up after about five seconds.
 *
 * @param address `host:port` of a load balancer or of any broker. Several, in an array or separated by
 * commas, are tried in turn.
 */
export async function connect(address: string | readonly string[], options: ClientOptions = {}): Promise<Client> {
  const connection = new Connection(
    String(address)
      .trim()
      .split(/\s*,\s*/),
    options,
  );
  try {
    await connection.call(Authentication.whoAmI, () => ({}), {
      deadline: performance.now() + Math.min(CONNECT_MS, connection.timeoutMs),
      attemptMs: CONNECT_MS / 2, // Leaves time for another broker if the first one is frozen.
      signal: options.signal,
    });
  } catch (error) {
    connection.close();
    throw error;
  }
  return new Client(connection, new Transactions(connection, options.transactionalIdPrefix));
}

/** A connection to a cluster. One client is enough for a process. */
export class Client implements AsyncDisposable {
  readonly #connection: Connection;
  readonly #transactions: Transactions;
  readonly #producers = new Set<AsyncDisposable>();
  readonly #subscriptions = new Set<InputSource>();
  readonly #workers = new Set<InputSource>();
  #closing: Promise<void> | undefined;

  /** @internal */
  constructor(connection: Connection, transactions: Transactions) {
    this.#connection = connection;
    this.#transactions = transactions;
  }

  /** Returns a producer for an existing topic. Keep it: order and batching apply within one producer. */
  producer<T>(topic: string, codec: Codec<T>): Producer<T> {
    if (!this.#connection.isOpen) throw closed("client");
    return new Producer(this.#connection, this.#producers, nonEmpty("topic", topic), checked(codec));
  }

  /** Starts to read topics. Resolves when the broker has accepted the subscription. */
  async subscribe<T>(
    topics: string | readonly string[],
    codec: Codec<T>,
    options: SubscribeOptions = {},
  ): Promise<Subscription<T>> {
    if (this.#closing) throw closed("client");
    return new Subscription(this.#connection, this.#subscriptions, [topics].flat(), checked(codec), options).start();
  }

  /**
   * Reads a topic as a queue, and calls `handler` for each job.
   *
   * Runs until the signal aborts or the client closes, and then waits for the running handlers. It
   * continues through outages, and rejects on a permanent error.
   */
  async work<T>(topic: string, codec: Codec<T>, options: WorkOptions, handler: Handler<T>): Promise<void> {
    if (this.#closing) throw closed("client");
    const worker = new Worker(this.#connection, topic, checked(codec), options, handler);
    this.#workers.add(worker);
    await worker.done.finally(() => this.#workers.delete(worker));
  }

  /**
   * Writes the outputs and acknowledges the inputs: all of them, or none.
   *
   * @returns `false` if nothing has happened because this client no longer holds an input. After `false`
   * or an error, unfinished inputs are delivered again.
   */
  async transact(options: TransactOptions): Promise<boolean> {
    if (!this.#connection.isOpen) throw closed("client");
    return this.#transactions.run([...this.#subscriptions, ...this.#workers], options);
  }

  /**
   * Stops the workers, commits the subscriptions, flushes the producers, and disconnects. Rejects with the
   * first failure. A handler must not await this, because it would wait for itself.
   */
  close(): Promise<void> {
    if (this.#closing) return this.#closing.catch(ignore);
    return (this.#closing = this.#close());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #close(): Promise<void> {
    const errors: unknown[] = [];
    const closeAll = (resources: Iterable<AsyncDisposable>) =>
      Promise.all(
        [...resources].map((each) => each[Symbol.asyncDispose]().then(ignore, (error) => errors.push(error))),
      );
    // Handlers and loops may still write, so the readers stop first.
    await closeAll([...this.#workers, ...this.#subscriptions]);
    this.#connection.drain();
    await Promise.all([closeAll(this.#producers), this.#transactions.idle()]);
    this.#connection.close();
    for (const error of errors.slice(1)) this.#connection.warn("closing the client", error);
    if (errors.length > 0) throw errors[0];
  }
}

/** Without this check, a worker in JavaScript that passes `json` for `json()` would reject every job. */
function checked<T>(codec: Codec<T>): Codec<T> {
  if (typeof codec?.encode === "function" && typeof codec.decode === "function") return codec;
  throw failure("InvalidConfig", "a codec is required, such as `json()`, `string` or `bytes`");
}
