/** First in, first out. `Array.shift` takes linear time on long arrays. */
export class Queue<T> implements Iterable<T> {
  #items: (T | undefined)[];
  #head = 0;

  constructor(items: T[] = []) {
    this.#items = items;
  }

  get length(): number {
    return this.#items.length - this.#head;
  }

  get first(): T | undefined {
    return this.#items[this.#head];
  }

  get last(): T | undefined {
    return this.#items.at(-1);
  }

  push(item: T): void {
    this.#items.push(item);
  }

  shift(): T | undefined {
    if (this.length === 0) return undefined;
    const item = this.#items[this.#head];
    this.#items[this.#head++] = undefined;
    if (this.#head > 64 && this.#head > this.length) {
      this.#items = this.#items.slice(this.#head);
      this.#head = 0;
    }
    return item;
  }

  *[Symbol.iterator](): Iterator<T> {
    for (let index = this.#head; index < this.#items.length; index++) yield this.#items[index]!;
  }
}

/** Returns the item with the lowest `sequence` first. */
export class Heap<T extends { readonly sequence: number }> {
  readonly #items: T[] = [];

  get length(): number {
    return this.#items.length;
  }

  push(item: T): void {
    const items = this.#items;
    let index = items.length;
    for (let parent; index > 0 && items[(parent = (index - 1) >> 1)]!.sequence > item.sequence; index = parent) {
      items[index] = items[parent]!;
    }
    items[index] = item;
  }

  pop(): T | undefined {
    const items = this.#items;
    const first = items[0];
    const last = items.pop();
    if (!last || items.length === 0) return first;
    let index = 0;
    for (let child = 1; child < items.length; index = child, child = 2 * index + 1) {
      if (child + 1 < items.length && items[child + 1]!.sequence < items[child]!.sequence) child++;
      if (items[child]!.sequence >= last.sequence) break;
      items[index] = items[child]!;
    }
    items[index] = last;
    return first;
  }
}

/** The operations that began between two waits. */
export type Cohort = { pending: number; waiters: (() => void)[] };

/** Waits for the operations that have begun so far, but not for later ones. Each step takes constant time. */
export class Barrier {
  readonly #cohorts = new Queue<Cohort>();
  pending = 0;

  /** Returns the argument for {@link end}. */
  begin(): Cohort {
    let cohort = this.#cohorts.last;
    if (!cohort || cohort.waiters.length > 0) this.#cohorts.push((cohort = { pending: 0, waiters: [] }));
    cohort.pending++;
    this.pending++;
    return cohort;
  }

  end(cohort: Cohort): void {
    cohort.pending--;
    this.pending--;
    while (this.#cohorts.first?.pending === 0) for (const waiter of this.#cohorts.shift()!.waiters) waiter();
  }

  /** Calls back at once if nothing is pending. */
  after(callback: () => void): void {
    if (this.pending === 0) callback();
    else this.#cohorts.last!.waiters.push(callback);
  }

  passed(): Promise<void> {
    return new Promise((resolve) => this.after(resolve));
  }
}
