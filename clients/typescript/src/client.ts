import type { Abortable } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { AuthenticationServiceService as Authentication } from "../build/logcluster/v1/authentication.js";
import { ignore } from "./async.js";
import type { Codec } from "./codecs.js";
import { ATTEMPT_MS, type ClientOptions, Connection } from "./connection.js";
import { failure, integer, type LogClusterError } from "./errors.js";
import { Producer } from "./producer.js";
import type { Message } from "./records.js";
import { type SubscribeOptions, Subscription } from "./subscription.js";
import {
  createTopic,
  type CreateTopicOptions,
  describeTopic,
  lag,
  type PartitionLag,
  type TopicInfo,
} from "./topics.js";
import { inContext } from "./tracing.js";
import { encodeOutputs, type Output, transact } from "./transactions.js";
import { type Handler, Worker, type WorkOptions } from "./worker.js";

/** After the time for closing, cancelled jobs and the last acknowledgements get this long to reach the broker. */
const LAST_CALLS_MS = 500;

export interface CloseOptions {
  /** After this time, handlers are cancelled, and `close` rejects with what is unconfirmed. */
  timeoutMs?: number | undefined;
}

/**
 * Connects to a cluster, and verifies the credentials. Gives up after about five seconds.
 *
 * @param address `host:port` of a load balancer or of any broker. Several, separated by commas, are tried in turn.
 */
export async function connect(address: string, options: ClientOptions = {}): Promise<Client> {
  const connection = new Connection(address, options);
  const deadline = performance.now() + Math.min(ATTEMPT_MS, connection.timeoutMs);
  // A short attempt leaves time for another broker if the first one is frozen.
  const limits = { deadline, attemptMs: ATTEMPT_MS / 2, signal: options.signal };
  try {
    await connection.call(Authentication.whoAmI, () => ({}), limits);
    return new Client(connection);
  } catch (error) {
    connection.destroy();
    throw error;
  }
}

/** A connection to a cluster. One client is enough for a process. */
export class Client implements AsyncDisposable {
  readonly #connection: Connection;
  #closing: Promise<void> | undefined;
  #giveUp = ignore;
  #overdue: LogClusterError | undefined;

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
    return new Worker(this.#connection, topic, codec, options, handler).run();
  }

  /** Writes all of the outputs, or none. After the signal has aborted, the outcome is unknown. */
  async transact(outputs: Output[], options?: Abortable): Promise<void> {
    const connection = this.#connection;
    await transact(connection, { outputs: encodeOutputs(outputs, connection.options.propagator) }, options);
  }

  /** Creates a topic, and resolves when it accepts records. */
  async createTopic(name: string, options: CreateTopicOptions = {}): Promise<TopicInfo> {
    this.#connection.checkOpen();
    return createTopic(this.#connection, name, options);
  }

  async describeTopic(name: string, options: Abortable = {}): Promise<TopicInfo> {
    this.#connection.checkOpen();
    return describeTopic(this.#connection, name, options);
  }

  /** Reports how far a consumer group or a queue is behind in each partition. */
  async lag(group: string, options: Abortable = {}): Promise<PartitionLag[]> {
    this.#connection.checkOpen();
    return lag(this.#connection, group, options);
  }

  /** Calls `callback` in the trace context of a message. Handlers run in it already. */
  inContext<R>(message: Message<unknown>, callback: () => R): R {
    return inContext(this.#connection.options.propagator, message, callback);
  }

  /**
   * Stops the workers, commits the subscriptions, flushes the producers, and disconnects. Rejects if a commit
   * or a send has failed. A subscription's loop gets five seconds to finish its current record. A handler
   * must not await this, because it would wait for itself.
   */
  readonly close = async (options?: CloseOptions): Promise<void> => {
    const timeoutMs = options?.timeoutMs === undefined ? undefined : integer("timeoutMs", options.timeoutMs);
    const closing = this.#closing?.catch(ignore) ?? (this.#closing = this.#close());
    if (timeoutMs === undefined) return closing;
    using _ = setTimeout(() => this.#giveUp(), timeoutMs);
    await closing;
    if (this.#overdue) throw this.#overdue;
  };
  readonly [Symbol.asyncDispose] = (): Promise<void> => this.close();

  async #close(): Promise<void> {
    const closing = this.#closeParts();
    const isOverdue = new Promise<boolean>((resolve) => (this.#giveUp = () => resolve(true)));
    try {
      if (!(await Promise.race([closing, isOverdue]))) return;
      this.#overdue = this.#abandonParts();
      await Promise.race([closing, sleep(LAST_CALLS_MS)]).finally(() => this.#overdue && Promise.reject(this.#overdue));
    } finally {
      this.#connection.destroy();
    }
  }

  async #closeParts(): Promise<void> {
    const closeAll = () => Promise.allSettled([...this.#connection.parts].map((part) => part.close()));
    const results = await closeAll();
    // Handlers could write until now, so a second round follows.
    this.#connection.isClosed = true;
    const failures = [...results, ...(await closeAll())].filter((result) => result.status === "rejected");
    for (const { reason } of failures.slice(1)) this.#connection.warn("closing the client", reason);
    if (failures[0]) throw failures[0].reason;
  }

  #abandonParts(): LogClusterError | undefined {
    const reason = failure("ShuttingDown", "the time for closing the client is over");
    this.#connection.isClosed = true;
    const unconfirmed = new Set([...this.#connection.parts].flatMap((part) => part.abandon(reason) ?? []));
    if (unconfirmed.size === 0) return undefined;
    return failure("RequestTimedOut", `the client has closed without confirming ${[...unconfirmed].join("; ")}`);
  }
}
