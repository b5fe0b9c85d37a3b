import { handled } from "./async.js";
import type { Cohort } from "./collections.js";
import type { LogClusterError } from "./errors.js";
import type { Ticket, Tracked } from "./outputs.js";
import { beginChain, type Fallible, Watched } from "./watched.js";

export interface SendResult {
  partition: number;
  /** -1 for a delayed record. For a duplicate, that of the original. */
  offset: bigint;
  /** The record was not stored, because its `messageId` has been stored before. */
  duplicate: boolean;
}

/** The failures that a producer's next flush reports. */
export type Report = { count: number; error?: LogClusterError };

/** The result of one send. Most are never looked at, so the native promise is created on demand. */
export class Send extends Watched<SendResult> implements Tracked, Fallible {
  error: LogClusterError | undefined;
  isTaken = false;
  /** Where the failure is counted, until its handler's flush has reported it. */
  report: Report | undefined;
  /** What the caller has chosen. The encoded record does not say that, and it may have to be assigned again. */
  chosenPartition: number | undefined;
  chosenTimestamp: number | undefined;
  #partition = -1;
  #offset = -1;
  #isDuplicate = false;
  #promise: Promise<SendResult> | undefined;
  #wake: (() => void) | undefined;

  constructor(
    readonly producer: object,
    readonly sequence: number,
    readonly cohort: Cohort,
    readonly ticket: Ticket,
  ) {
    super();
  }

  succeed(partition: number, offset: number, isDuplicate: boolean): void {
    this.#partition = partition;
    this.#offset = offset;
    this.#isDuplicate = isDuplicate;
    this.#wake?.();
  }

  fail(error: LogClusterError): void {
    this.error = error;
    this.#wake?.();
  }

  take(): void {
    if (this.ticket.owner?.isRunning ?? true) this.isTaken = true;
  }

  protected follow() {
    return beginChain(this.#native(), this);
  }

  #native(): Promise<SendResult> {
    return (this.#promise ??= handled(
      new Promise((resolve, reject) => {
        this.#wake = () => {
          if (this.error) reject(this.error);
          else resolve({ partition: this.#partition, offset: BigInt(this.#offset), duplicate: this.#isDuplicate });
        };
        if (this.error || this.#partition >= 0) this.#wake();
      }),
    ));
  }
}
