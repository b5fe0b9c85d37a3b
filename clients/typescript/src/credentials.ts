import { readFile } from "node:fs/promises";
import { within } from "./async.js";
import { describe, failure, type LogClusterError } from "./errors.js";

const FILE_CACHE_MS = 1_000;
/** Brokers slow down an address that fails more than twice a second, and several clients can share one. */
const GUESS_INTERVAL_MS = 2_000;

type Provider = () => string | Promise<string>;

export interface CredentialOptions {
  /** Credentials require TLS, except on a loopback address. */
  user?: string | undefined;
  /** A function is called for each request, so it should cache the password. */
  password?: string | Provider | undefined;
  /** A file whose first line is the password. Changes take effect within a second. */
  passwordFile?: string | URL | undefined;
  /** Returns a bearer token, which replaces `user`. It is called for each request, so it should cache the token. */
  token?: Provider | undefined;
}

/** Produces the `authorization` header, and keeps a refused password from being tried too often. */
export class Credentials {
  readonly #options: CredentialOptions;
  #hasWorked = false;
  #file: { password: Promise<string>; until: number } | undefined;
  #refused: { header: string; error: LogClusterError; until: number } | undefined;

  constructor(options: CredentialOptions) {
    const { user, password, passwordFile } = (this.#options = options);
    if (passwordFile && password !== undefined) {
      throw failure("InvalidConfig", "`password` and `passwordFile` cannot be combined");
    }
    if (!user && (passwordFile || typeof password === "function")) {
      throw failure("InvalidConfig", "a password requires `user`");
    }
  }

  /** The credentials have worked and can change, so refused ones may only be stale. */
  get isRenewable(): boolean {
    const { token, password, passwordFile } = this.#options;
    return this.#hasWorked && !!(token || passwordFile || typeof password === "function");
  }

  async header(timeoutMs: number, signal?: AbortSignal): Promise<string | undefined> {
    const { user, password = "", passwordFile, token } = this.#options;
    if (token) return `Bearer ${await provide("the token provider", () => bearer(token), timeoutMs, signal)}`;
    if (!user) return undefined;
    let secret = password;
    if (passwordFile) secret = await this.#readFile(passwordFile, timeoutMs);
    if (typeof secret === "function") secret = await provide("the password function", secret, timeoutMs, signal);
    const header = `Basic ${Buffer.from(`${user}:${secret}`).toString("base64")}`;
    if (this.#refused?.header === header) {
      if (performance.now() < this.#refused.until) throw this.#refused.error;
      this.#refused.until = performance.now() + GUESS_INTERVAL_MS;
    }
    return header;
  }

  accepted(header: string | undefined): void {
    this.#hasWorked = true;
    if (this.#refused?.header === header) this.#refused = undefined;
  }

  refused(header: string | undefined, error: LogClusterError): void {
    this.#file = undefined;
    if (header && this.isRenewable) this.#refused = { header, error, until: performance.now() + GUESS_INTERVAL_MS };
  }

  #readFile(path: string | URL, timeoutMs: number): Promise<string> {
    if (!this.#file || performance.now() > this.#file.until) {
      // Only a file that has worked can be in the middle of a replacement.
      const password = provide("reading `passwordFile`", () => firstLine(path), timeoutMs, undefined, this.#hasWorked);
      this.#file = { password, until: performance.now() + FILE_CACHE_MS };
    }
    return this.#file.password;
  }
}

async function provide(name: string, provider: Provider, timeoutMs: number, signal?: AbortSignal, retriable = true) {
  try {
    const secret = await within(Promise.resolve().then(provider), timeoutMs, signal);
    if (typeof secret !== "string") throw new TypeError(`expected a string, not ${typeof secret}`);
    return secret;
  } catch (cause) {
    throw failure("AuthenticationFailed", `${name} failed: ${describe(cause)}`, { cause, retriable });
  }
}

async function bearer(token: Provider): Promise<string> {
  const text = (await token()).trim();
  // The error of grpc-js would quote the token.
  if (/[^ -~]/.test(text)) throw new TypeError("the token is not printable ASCII");
  return text;
}

async function firstLine(path: string | URL): Promise<string> {
  const line = new TextDecoder().decode(await readFile(path)).split("\n", 1)[0]!;
  const password = line.replace(/\r+$/, "");
  if (!password) throw new Error(`the first line of ${path} has no password`);
  return password;
}
