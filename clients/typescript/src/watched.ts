// Finds out whether the application has received a failure. A call of `then` does not prove it, because the loser
// of a `Promise.race` gets the same call.
import { setImmediate } from "node:timers/promises";
import { type LogClusterError, toError } from "./errors.js";
import { isAwaitedByHandler } from "./outputs.js";

/** An operation whose failure the application can take. */
export interface Fallible {
  readonly error: LogClusterError | undefined;
  take(): void;
}

/** One chain of callbacks on an operation. What a chain reads, as for logging, says nothing about the others. */
export type Chain = { readonly source: Fallible; isAwaited: boolean; isErrorRead: boolean };

/** Returns a copy of the operation's error, which notices when one of its properties is first read. */
function watchedError(chain: Chain): LogClusterError {
  const error = toError(chain.source.error);
  const properties = Object.getOwnPropertyDescriptors(error);
  const touch = () => {
    for (const [name, property] of Object.entries(properties)) Reflect.defineProperty(error, name, property);
    chain.isErrorRead = true;
    if (chain.isAwaited) chain.source.take();
  };
  for (const [name, property] of Object.entries(properties)) {
    const value: unknown = Reflect.get(error, name);
    properties[name] = { value, writable: true, configurable: true, enumerable: !!property.enumerable };
    Object.defineProperty(error, name, {
      get: () => (touch(), value),
      set: (changed) => (touch(), Reflect.defineProperty(error, name, { value: changed })),
    });
  }
  return error;
}

/** A promise that knows whether it is awaited. With a native one, `await` does not call `then`. */
export abstract class Watched<T> implements Promise<T> {
  declare readonly [Symbol.toStringTag]: string;

  /** Returns the native promise to which a callback is added, and the chain that this continues. */
  protected abstract follow(): [Promise<T>, Chain];

  then<A = T, B = never>(
    resolved?: ((value: T) => A | PromiseLike<A>) | null,
    rejected?: ((reason: any) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    const [promise, chain] = this.follow();
    if (!rejected) return new ChainedPromise(promise.then(resolved), chain);
    const { source } = chain;
    chain.isAwaited = true;
    const deliver = async () => {
      // In a turn of its own, no other result can still win a race against it.
      await setImmediate();
      if (chain.isErrorRead || isAwaitedByHandler()) source.take();
      return promise;
    };
    return promise.then((value) => (source.error ? deliver() : value), deliver).then(resolved, rejected);
  }

  /** Adding a callback, as for logging, is not awaiting. Awaiting the returned promise is. */
  catch<B = never>(rejected?: ((reason: any) => B | PromiseLike<B>) | null): Promise<T | B> {
    const [promise, chain] = this.follow();
    return new ChainedPromise(promise.catch(rejected), chain);
  }

  finally(callback?: (() => void) | null): Promise<T> {
    const [promise, chain] = this.follow();
    return new ChainedPromise(promise.finally(callback), chain);
  }
}
Object.setPrototypeOf(Watched.prototype, Promise.prototype);

/** Begins a chain on an operation's own promise, which rejects with the operation's error. */
export function beginChain<T>(native: Promise<T>, source: Fallible): [Promise<T>, Chain] {
  const chain = { source, isAwaited: false, isErrorRead: false };
  const promise = native.catch((error) => {
    throw error === source.error ? watchedError(chain) : error;
  });
  return [promise, chain];
}

export class WatchedPromise<T> extends Watched<T> {
  constructor(
    private readonly native: Promise<T>,
    private readonly source: Fallible,
  ) {
    super();
  }

  protected follow(): [Promise<T>, Chain] {
    return beginChain(this.native, this.source);
  }
}

class ChainedPromise<T> extends Watched<T> {
  constructor(
    private readonly native: Promise<T>,
    private readonly chain: Chain,
  ) {
    super();
  }

  protected follow(): [Promise<T>, Chain] {
    return [this.native, this.chain];
  }
}
