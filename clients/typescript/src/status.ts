import { BinaryReader } from "@bufbuild/protobuf/wire";
import { type Metadata, status } from "@grpc/grpc-js";
import { failure, LogClusterError, oldBroker } from "./errors.js";

/** A server sheds load with these codes, but grpc-js also uses them for connection resets. */
const SHED = [status.CANCELLED, status.RESOURCE_EXHAUSTED];
const BROKEN = [status.UNAVAILABLE, status.INTERNAL, ...SHED];

/** Describes a status that has no details from a broker. */
export function fromTransport(code: status, message: string, isConnected: boolean): LogClusterError {
  if (code === status.DEADLINE_EXCEEDED) return failure("RequestTimedOut", message);
  if (code === status.UNAUTHENTICATED) return failure("AuthenticationFailed", message);
  if (code === status.UNIMPLEMENTED) return oldBroker(message);
  if (message.includes("larger than max")) return failure("MessageTooLarge", message, { definite: false });
  if (isConnected && SHED.includes(code)) return failure("Overloaded", message, { definite: false });
  const hint = "Check that the address is a gRPC port, and that the `tls` option matches the cluster.";
  return failure(BROKEN.includes(code) ? "Disconnected" : "UnknownServerError", message, { hint });
}

/** Reads google.rpc.Status and its ErrorInfo directly, which saves a dependency. */
export function fromTrailers(metadata: Metadata | undefined): LogClusterError | undefined {
  const trailer = metadata?.get("grpc-status-details-bin")[0] as Buffer | undefined;
  try {
    const [info] = fields(fields(trailer, 3).find(isErrorInfo), 2);
    if (text(info, 2) !== "logcluster") return undefined;
    const entries = fields(info, 3).map((entry) => [text(entry, 1), text(entry, 2)] as const);
    const { code = -1, retriable, definite, hint = "", refresh_metadata: _, ...facts } = Object.fromEntries(entries);
    const parsed = { code: Number(code), retriable: retriable === "true", definite: definite === "true" };
    return new LogClusterError({ name: text(info, 1), message: text(trailer, 2), ...parsed, hint, facts });
  } catch {
    return undefined; // The status code still describes the error.
  }
}

const isErrorInfo = (any: Uint8Array) => text(any, 1).endsWith("/google.rpc.ErrorInfo");
const text = (message: Uint8Array | undefined, field: number) => new TextDecoder().decode(fields(message, field)[0]);

function fields(message: Uint8Array = Buffer.alloc(0), field: number): Uint8Array[] {
  const found = [];
  for (const reader = new BinaryReader(message); reader.pos < reader.len;) {
    const [number, type] = reader.tag();
    if (number === field) found.push(reader.bytes());
    else reader.skip(type);
  }
  return found;
}
