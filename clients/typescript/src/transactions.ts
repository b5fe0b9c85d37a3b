import {
  type Acknowledgement,
  MessagingServiceService as Messaging,
  type QueueReceipt,
  type TopicRecords,
  TransactOutcome,
  type TransactRequest,
} from "../build/logcluster/v1/messaging.js";
import { Condition } from "./async.js";
import type { Codec } from "./codecs.js";
import { Backoff, type Connection } from "./connection.js";
import { amended, failure, LogClusterError, nonEmpty } from "./errors.js";
import { encode, type Message, type RecordOptions } from "./records.js";
import { fromDetail } from "./status.js";

/** A record for a transaction. Create it with {@link output}. */
export interface Output<T = unknown> {
  readonly topic: string;
  readonly codec: Codec<T>;
  readonly value: T;
  readonly options: RecordOptions;
}

/** Describes a record for `Client.transact`, which encodes it. */
export function output<T>(topic: string, codec: Codec<T>, value: NoInfer<T>, options: RecordOptions = {}): Output<T> {
  return { topic, codec, value, options };
}

export interface TransactOptions {
  /** Current records of subscriptions with a group, and running jobs. */
  inputs?: Iterable<Message<unknown>> | undefined;
  outputs?: Iterable<Output> | undefined;
  /** Ends the wait. The outcome is then unknown. */
  signal?: AbortSignal | undefined;
}

/** A "refused" input can be used in another transaction. A "lost" one must be delivered again first. */
export type Outcome = "committed" | "refused" | "lost";

/** Inputs that are not acknowledged automatically until their transaction has ended. */
export interface Claim {
  readonly count: number;
  readonly isLost: boolean;
  readonly acknowledgements?: Acknowledgement[];
  readonly receipts?: QueueReceipt[];
  end(outcome: Outcome): void;
}

export interface InputSource extends AsyncDisposable {
  /** Claims those of the inputs that this source holds. */
  claim(inputs: ReadonlySet<Message<unknown>>): Claim[];
}

export class Transactions {
  readonly #connection: Connection;
  readonly #idPrefix: string;
  readonly #freeTokens: Buffer[] = [];
  readonly #ended = new Condition();
  #running = 0;

  constructor(connection: Connection, idPrefix = "") {
    this.#connection = connection;
    this.#idPrefix = idPrefix;
  }

  async run(sources: InputSource[], { inputs, outputs = [], signal }: TransactOptions): Promise<boolean> {
    const distinct = new Set(inputs);
    const claims = sources.flatMap((source) => source.claim(distinct));
    const isLost = claims.some((claim) => claim.isLost);
    let outcome: Outcome = "lost";
    this.#running++;
    try {
      if (claims.reduce((sum, { count }) => sum + count, 0) < distinct.size) {
        throw failure("InvalidRequest", "an input is acknowledged, in another transaction, or from a closed reader", {
          hint: "Pass the objects that this client has delivered, before you ask for the next record.",
        });
      }
      if (isLost) return false;
      const request = {
        outputs: encodeOutputs(outputs),
        acknowledgements: claims.flatMap((claim) => claim.acknowledgements ?? []),
        receipts: claims.flatMap((claim) => claim.receipts ?? []),
        transactionalIdPrefix: this.#idPrefix,
      };
      outcome = await this.#commit(request, signal);
      return outcome === "committed";
    } catch (error) {
      if (error instanceof LogClusterError && error.definite && !isLost && !signal?.aborted) outcome = "refused";
      throw error;
    } finally {
      for (const claim of claims) claim.end(outcome);
      this.#running--;
      this.#ended.notify();
    }
  }

  idle(): Promise<void> {
    return this.#ended.until(() => this.#running === 0);
  }

  async #commit(request: Omit<TransactRequest, "token" | "isRetry">, signal?: AbortSignal): Promise<Outcome> {
    const deadline = performance.now() + this.#connection.timeoutMs;
    const backoff = new Backoff(this.#connection);
    for (;;) {
      // If the call fails, its token is never used again.
      const token = this.#freeTokens.pop() ?? Buffer.alloc(0);
      const response = await this.#connection.call(
        Messaging.transact,
        ({ isRetry }) => ({ ...request, token, isRetry }),
        { deadline, signal },
      );
      this.#freeTokens.push(response.token);
      switch (response.outcome) {
        case TransactOutcome.TRANSACT_OUTCOME_COMMITTED:
          return "committed";
        case TransactOutcome.TRANSACT_OUTCOME_INPUT_LOST:
          return "lost";
        case TransactOutcome.TRANSACT_OUTCOME_REFUSED:
          throw amended(fromDetail(response.error), { definite: true });
        case TransactOutcome.TRANSACT_OUTCOME_REPEAT: {
          const error = response.error
            ? fromDetail(response.error)
            : failure("RequestTimedOut", "the transaction has not started");
          if (performance.now() >= deadline) throw amended(error, { definite: true });
          if (response.error) await backoff.wait(error, deadline, signal);
          break;
        }
        default:
          throw failure("UnknownServerError", `the transaction has the unknown outcome ${response.outcome}`);
      }
    }
  }
}

function encodeOutputs(outputs: Iterable<Output>): TopicRecords[] {
  const byTopic = new Map<string, TopicRecords>();
  for (const { topic, codec, value, options } of outputs) {
    const entry = byTopic.get(topic) ?? { topic: nonEmpty("topic", topic), records: [] };
    entry.records.push(encode(codec, value, options));
    byTopic.set(topic, entry);
  }
  return [...byTopic.values()];
}
