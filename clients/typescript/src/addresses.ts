import type { LookupAddress } from "node:dns";
import dns from "node:dns/promises";
import { isIP } from "node:net";
import { within } from "./async.js";
import { describe, failure } from "./errors.js";

/** `address` is what the user wrote, and `target` is one of its IP addresses, in the syntax of gRPC. */
export type Endpoint = { address: string; target: string; serverName: string | undefined };

const LOOPBACK = /^(localhost|127(\.\d{1,3}){3}|::1)$/i;

/** Chooses where the next connection goes. gRPC would return to a frozen broker, which still accepts connections. */
export class Addresses {
  readonly #names: Name[];
  #turn = 0;

  constructor(list: string) {
    this.#names = list.split(",").map((address) => new Name(address.trim()));
  }

  get areLoopback(): boolean {
    return this.#names.every(({ host }) => LOOPBACK.test(host));
  }

  next(timeoutMs: number): Promise<Endpoint> {
    return this.#names[this.#turn++ % this.#names.length]!.next(timeoutMs);
  }
}

class Name {
  readonly host: string;
  readonly #port: string;
  /** The latest is last. */
  #tried: LookupAddress[] = [];

  constructor(readonly address: string) {
    const match = /^(?:\[(.+)\]|([^\s/:]+)):(\d{1,5})$/.exec(address);
    if (!match || Number(match[3]) > 65_535) {
      throw failure("InvalidConfig", `the address must be host:port, not "${address}"`);
    }
    this.host = match[1] ?? match[2]!;
    this.#port = match[3]!;
  }

  async next(timeoutMs: number): Promise<Endpoint> {
    const { address, host } = this;
    const found = await within(dns.lookup(host, { all: true }), timeoutMs).catch((cause) => {
      throw failure("Disconnected", `cannot resolve ${host}: ${describe(cause)}`, { cause, definite: true });
    });
    // The order of a lookup's results varies, so take the address that was tried longest ago. A whole
    // family can be unreachable, so alternate between them.
    const age = (ip: LookupAddress) => this.#tried.findIndex((each) => each.address === ip.address);
    const repeatsFamily = (ip: LookupAddress) => Number(ip.family === this.#tried.at(-1)?.family);
    const chosen = found.toSorted((a, b) => age(a) - age(b) || repeatsFamily(a) - repeatsFamily(b))[0]!;
    this.#tried = [...this.#tried.filter((each) => each.address !== chosen.address).slice(-255), chosen];
    const target = chosen.family === 6 ? `ipv6:[${chosen.address}]` : `ipv4:${chosen.address}`;
    return { address, target: `${target}:${this.#port}`, serverName: isIP(host) ? undefined : host };
  }
}
