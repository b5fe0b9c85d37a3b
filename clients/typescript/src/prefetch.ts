import { MiB } from "./records.js";

const HORIZON_MS = 200;
const JOBS_MAX = 3_000;
const BYTES_MAX = 32 * MiB;

/** Decides how many jobs a worker leases beyond its slots: about as many as it starts within 200 ms. */
export class Prefetch {
  /** What the latest response has said. */
  isAllowed = false;
  #handlerMs = 0;
  #jobBytes = 0;
  /** Each finished job earns one more, so that a few quick ones do not attract many slow ones. */
  #earned = 0;

  constructor(private readonly concurrency: number) {}

  get count(): number {
    if (!this.isAllowed || this.#earned === 0) return 0;
    const byTime = (this.concurrency * HORIZON_MS) / this.#handlerMs;
    return Math.floor(Math.min(this.#earned, byTime, BYTES_MAX / this.#jobBytes));
  }

  finished(handlerMs: number, jobBytes: number): void {
    this.#earned = Math.min(this.#earned + 1, JOBS_MAX);
    const weight = Math.max(1 / this.#earned, 1 / 32);
    this.#handlerMs += (handlerMs - this.#handlerMs) * weight;
    this.#jobBytes += (jobBytes - this.#jobBytes) * weight;
  }

  /** Jobs have waited too long, so the measurements no longer apply. */
  reset(): void {
    this.#earned = 0;
  }
}
