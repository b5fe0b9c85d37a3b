/** Requests to a schema registry: several addresses, credentials, retries and errors. */

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import * as http from "node:http";
import * as https from "node:https";
import { setTimeout as sleep } from "node:timers/promises";
import type { SecureContextOptions } from "node:tls";
import { checkOptions, failure, integer, LogClusterError } from "./errors.js";

const MAX_RESPONSE_BYTES = 32 * 2 ** 20;
const MEDIA_TYPE = "application/vnd.schemaregistry.v1+json";
const LOOPBACK = /^(localhost|127(\.\d{1,3}){3}|\[::1\])$/;
const CODES = {
  RegistryUnavailable: 1080,
  SchemaNotFound: 1082,
  IncompatibleSchema: 1083,
  RegistryAccessDenied: 1084,
  RegistryRefused: 1085,
};

type Secret = () => string | Promise<string>;

export interface RegistryOptions {
  /** For `https:` URLs: `{ ca, cert, key }` takes the contents of PEM files. */
  tls?: boolean | SecureContextOptions | undefined;
  /** A user of the cluster. Credentials require `https:`, except on a loopback address. */
  user?: string | undefined;
  /** A function is called for each request. */
  password?: string | Secret | undefined;
  /** Its first line is read for each request. */
  passwordFile?: string | undefined;
  /** Returns a bearer token, which replaces `user`. */
  token?: Secret | undefined;
  /** How long a request is retried. The default is 30,000. */
  timeoutMs?: number | undefined;
}

export function registryError(name: keyof typeof CODES, message: string, hint = ""): LogClusterError {
  const retriable = name === "RegistryUnavailable";
  return new LogClusterError({ name, code: CODES[name], message, hint, retriable, definite: !retriable });
}

export class RegistryHttp {
  readonly #urls: string[];
  readonly #options: RegistryOptions;
  readonly #timeoutMs: number;
  /** The index of the URL that answered last. */
  #preferred = 0;

  constructor(urls: string, options: RegistryOptions) {
    checkOptions(options, ["tls", "user", "password", "passwordFile", "token", "timeoutMs"]);
    const { user, password, passwordFile, token, timeoutMs = 30_000 } = options;
    if ((password || passwordFile) && !user) throw failure("InvalidConfig", "a password requires `user`");
    if (password && passwordFile) throw failure("InvalidConfig", "give either `password` or `passwordFile`");
    this.#urls = `${urls}`.split(",").map((url) => checkedUrl(url.trim(), Boolean(user || token)));
    this.#options = options;
    this.#timeoutMs = integer("timeoutMs", timeoutMs, 1);
  }

  /** Sends a POST if there is a body, and otherwise a GET. */
  async request<T>(subject: string, path: string, body?: object, signal?: AbortSignal): Promise<T> {
    const deadline = performance.now() + this.#timeoutMs;
    const count = this.#urls.length;
    const failures = new Map<string, string>();
    for (let attempt = 0, index = this.#preferred; performance.now() < deadline; attempt++) {
      const url = this.#urls[index]!;
      // An address that never responds must leave time for the others.
      const limit = AbortSignal.timeout(Math.ceil(Math.min(this.#timeoutMs / count, deadline - performance.now())));
      const ended = signal ? AbortSignal.any([signal, limit]) : limit;
      try {
        const target = `${url}/subjects/${encodeURIComponent(subject)}${path}`;
        const { status, text } = await this.#exchange(target, body, ended);
        if (status >= 300) throw refusal(status, text, subject, url);
        const result = JSON.parse(text) as T;
        this.#preferred = index;
        return result;
      } catch (error) {
        signal?.throwIfAborted();
        if (error instanceof LogClusterError) throw error;
        const { message, code } = error as NodeJS.ErrnoException;
        if (!limit.aborted) failures.set(url, `${url}: ${message || code}`);
        else if (!failures.has(url)) failures.set(url, `${url}: no response in time`);
      }
      index = (index + 1) % count;
      const pauseMs = Math.min(50 * 2 ** Math.floor(attempt / count), 1_000) * (1 + Math.random());
      const remainingMs = Math.max(0, deadline - performance.now());
      await sleep(Math.min(pauseMs, remainingMs), null, { signal }).catch(() => signal?.throwIfAborted());
    }
    const message = `the schema registry is unavailable: ${[...failures.values()].join("; ")}`;
    throw registryError("RegistryUnavailable", message, "Check the registry's URL and the TLS settings.");
  }

  async #exchange(url: string, body: object | undefined, signal: AbortSignal) {
    const abandoned = once(signal, "abort").then(() => Promise.reject(signal.reason));
    const login = await Promise.race([authorization(this.#options), abandoned]);
    const { tls } = this.#options;
    const request = (url.startsWith("https:") ? https : http).request(url, {
      ...(typeof tls === "object" && tls),
      method: body ? "POST" : "GET",
      headers: { accept: MEDIA_TYPE, "content-type": MEDIA_TYPE, ...(login && { authorization: login }) },
      agent: false,
      signal,
    });
    const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
      request.on("response", resolve).on("error", reject);
      request.end(body && JSON.stringify(body));
    });
    const chunks: Buffer[] = [];
    let size = 0;
    for await (const chunk of response as AsyncIterable<Buffer>) {
      if ((size += chunk.length) > MAX_RESPONSE_BYTES) throw new Error("the response is larger than 32 MiB");
      chunks.push(chunk);
    }
    return { status: response.statusCode!, text: Buffer.concat(chunks).toString() };
  }
}

function checkedUrl(text: string, hasCredentials: boolean): string {
  if (text.includes("@")) throw failure("InvalidConfig", "the registry's URL must not contain credentials");
  if (!/^https?:\/\/[^?#]+$/.test(text) || !URL.canParse(text)) {
    throw failure("InvalidConfig", `expected a registry URL such as http://127.0.0.1:7077, not "${text}"`);
  }
  if (hasCredentials && text.startsWith("http:") && !LOOPBACK.test(new URL(text).hostname)) {
    throw failure("InvalidConfig", `credentials for ${text} require https, except on a loopback address`);
  }
  return text.replace(/\/+$/, "");
}

async function authorization({ user, password = "", passwordFile, token }: RegistryOptions): Promise<string> {
  try {
    if (token) return `Bearer ${(await token()).trim()}`;
    if (!user) return "";
    if (passwordFile) password = (await readFile(passwordFile, "utf8")).replace(/^\uFEFF|\r?\n.*/gs, "");
    const secret = typeof password === "function" ? await password() : password;
    return `Basic ${Buffer.from(`${user}:${secret}`).toString("base64")}`;
  } catch (cause) {
    throw failure("AuthenticationFailed", `cannot get the registry's credentials: ${cause}`, { cause });
  }
}

/** A plain `Error` is retried. */
function refusal(status: number, text: string, subject: string, url: string): Error {
  let problem: { error_code?: number; message?: string } = {};
  try {
    problem = { ...JSON.parse(text) };
  } catch {
    // A proxy's page says no more than its status.
  }
  const reason = String(problem.message ?? `HTTP status ${status}`).slice(0, 4_000);
  const message = `subject ${subject}: ${reason}`;
  if (status >= 500 || status === 408 || status === 429) return new Error(reason);
  if (status === 401 || status === 403) {
    return registryError("RegistryAccessDenied", message, "Check the login and the user's ACLs.");
  }
  if (status === 409) {
    return registryError(
      "IncompatibleSchema",
      message,
      "Keep the types of existing fields, and make new ones optional.",
    );
  }
  // A bare 404 comes from a proxy or a wrong path, and says nothing about the schema.
  if (/^404\d\d$/.test(`${problem.error_code}`)) {
    return registryError("SchemaNotFound", message, "Register the schema with `logcluster schema register`.");
  }
  return registryError("RegistryRefused", `${url}: ${message}`);
}
