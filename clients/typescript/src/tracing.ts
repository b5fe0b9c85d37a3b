import type { Header, Message } from "./records.js";

/** Carries a trace context in the headers of records. The reference shows the one for OpenTelemetry. */
export interface Propagator {
  /** Writes the caller's context into `headers`. */
  inject(headers: Record<string, string>): void;
  /** Calls `callback` in the context that `headers` describe, and returns its result. */
  run<R>(headers: Record<string, string>, callback: () => R): R;
}

/** Adds the caller's context, unless the record has one. */
export function inject(propagator: Propagator, headers: Header[]): void {
  const has = (name: string) => headers.some(([each]) => each === name);
  if (has("traceparent")) return;
  const carrier: Record<string, string> = {};
  propagator.inject(carrier);
  for (const [name, text] of Object.entries(carrier)) if (!has(name)) headers.push([name, Buffer.from(text)]);
}

export function inContext<R>(propagator: Propagator | undefined, message: Message<unknown>, callback: () => R): R {
  if (!propagator) return callback();
  const texts = message.headers.flatMap(([name, data]) => (data ? [[name, data.toString()] as const] : []));
  return propagator.run(Object.fromEntries(texts), callback);
}
