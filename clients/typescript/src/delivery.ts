import { Cancellation } from "./async.js";
import type { Codec } from "./codecs.js";
import type { Input } from "./outputs.js";
import { RecordReader } from "./record-format.js";
import { decodeValue, type Message } from "./records.js";
import type { Entry } from "./window.js";

/** A record of a subscription. */
export interface Delivery<T> extends Message<T> {
  /**
   * Acknowledges this record, once its sends are stored. Records can be acknowledged in any order: a partition's
   * offset advances to the first one that is not. After closing, it has no effect.
   */
  readonly ack: () => void;
  /** Aborts if `process` cancels the handler, because the time limit or the time for closing is over. */
  readonly signal: AbortSignal;
}

export type Acknowledge = (entry: Entry, input: Input) => void;

export class Decoded<T> implements Delivery<T> {
  readonly topic: string;
  readonly partition: number;
  readonly offset: bigint;
  readonly key: Buffer | null;
  readonly value: T;
  readonly headers: Message<T>["headers"];
  readonly timestamp: number;
  readonly #entry: Entry;
  readonly #input: Input;
  readonly #acknowledge: Acknowledge;
  #cancellation: Cancellation | undefined;

  /** Throws `UndecodableRecord`. */
  constructor(codec: Codec<T>, entry: Entry, input: Input, acknowledge: Acknowledge, cancellation?: Cancellation) {
    const { key, value, headers } = new RecordReader(entry.data, entry.contentAt).content();
    this.topic = entry.track.topic;
    this.partition = entry.track.partition;
    this.offset = BigInt(entry.offset);
    this.key = key;
    this.value = decodeValue(codec, value, this);
    this.headers = headers;
    this.timestamp = entry.timestamp;
    this.#entry = entry;
    this.#input = input;
    this.#acknowledge = acknowledge;
    this.#cancellation = cancellation;
  }

  /** A getter, so that it can be destructured. */
  get ack(): () => void {
    return () => this.#acknowledge(this.#entry, this.#input);
  }

  get signal(): AbortSignal {
    return (this.#cancellation ??= new Cancellation()).signal;
  }
}
