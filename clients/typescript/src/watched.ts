// Finds out whether the application has received a failure. A call of `then` does not prove it, because the loser
// of a `Promise.race` gets the same call.
import { setImmediate } from "node:timers/promises";
import { type LogClusterError, toError } from "./errors.js";
import { isAwaitedByHandler } from "./outputs.js";

/** An operation whose failure the application can take. */
export interface Fallible {
  readonly error: LogClusterError | undefined;
  isAwaited: boolean;
  isErrorRead: boolean;
  take(): void;
}

/** Returns a copy of the operation's error, which notices when one of its properties is first read. */
export function watchedError(source: Fallible): LogClusterError {
  const error = toError(source.error);
  const properties = Object.getOwnPropertyDescriptors(error);
  const touch = () => {
    for (const [name, property] of Object.entries(properties)) Reflect.defineProperty(error, name, property);
    source.isErrorRead = true;
    if (source.isAwaited) source.take();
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

  protected abstract promise(): Promise<T>;
  protected abstract readonly source: Fallible;

  then<A = T, B = never>(
    resolved?: ((value: T) => A | PromiseLike<A>) | null,
    rejected?: ((reason: any) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    const { source } = this;
    const promise = this.promise();
    if (!rejected) return new WatchedPromise(promise.then(resolved), source);
    source.isAwaited = true;
    const deliver = async () => {
      // In a turn of its own, no other result can still win a race against it.
      await setImmediate();
      if (source.isErrorRead || isAwaitedByHandler()) source.take();
      return promise;
    };
    return promise.then((value) => (source.error ? deliver() : value), deliver).then(resolved, rejected);
  }

  /** Adding a callback, as for logging, is not awaiting. Awaiting the returned promise is. */
  catch<B = never>(rejected?: ((reason: any) => B | PromiseLike<B>) | null): Promise<T | B> {
    return new WatchedPromise(this.promise().catch(rejected), this.source);
  }

  finally(callback?: (() => void) | null): Promise<T> {
    return new WatchedPromise(this.promise().finally(callback), this.source);
  }
}
Object.setPrototypeOf(Watched.prototype, Promise.prototype);

export class WatchedPromise<T> extends Watched<T> {
  constructor(
    private readonly native: Promise<T>,
    protected readonly source: Fallible,
  ) {
    super();
  }

  protected promise(): Promise<T> {
    return this.native;
  }
}
