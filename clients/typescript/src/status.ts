import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";
import { status, type StatusObject } from "@grpc/grpc-js";
import type { ErrorDetail } from "../build/logcluster/v1/errors.js";
import { failure, LogClusterError } from "./errors.js";

const NOT_SENT = /^(No connection established|Name resolution failed|Channel closed before call started)/;
const TLS_FAULT = /certificate|SSL routines/;

export function fromDetail(detail: ErrorDetail | undefined): LogClusterError {
  return detail ? new LogClusterError(detail) : failure("UnknownServerError", "the broker has given no reason");
}

export function fromStatus(result: StatusObject, address: string): LogClusterError {
  return fromErrorInfo(result) ?? fromTransport(result, address);
}

export function needsNewConnection(error: LogClusterError): boolean {
  if ("grpc_status" in error.facts) return error.retriable;
  return ["BrokerNotAvailable", "Disconnected", "NotReady", "ShuttingDown"].includes(error.name);
}

export function shouldRetry(error: LogClusterError): boolean {
  // The broker has already waited for a missing topic.
  return error.retriable && error.name !== "UnknownTopicOrPartition" && error.name !== "UnknownTopicId";
}

export function fromTransport({ code, details }: Omit<StatusObject, "metadata">, address: string): LogClusterError {
  const message = `${address}: ${details.replace(/\s*Resolution note: $/, "")}`;
  const facts = { grpc_status: status[code] };
  if (code === status.UNAVAILABLE && NOT_SENT.test(details)) {
    const hint = "Check that the address is a gRPC port, and that the `tls` option matches the cluster.";
    return failure(TLS_FAULT.test(details) ? "TlsHandshakeFailed" : "BrokerNotAvailable", message, { facts, hint });
  }
  if (code === status.RESOURCE_EXHAUSTED && details.includes("larger than max")) {
    return failure("MessageTooLarge", message, { facts, definite: false });
  }
  switch (code) {
    case status.DEADLINE_EXCEEDED:
      return failure("RequestTimedOut", message, { facts });
    case status.UNIMPLEMENTED:
      return failure("UnsupportedVersion", `${message} (the library needs logcluster 0.14 or newer)`, { facts });
    case status.UNAUTHENTICATED:
      return failure("AuthenticationFailed", message, { facts });
    case status.UNAVAILABLE:
    case status.CANCELLED:
    case status.RESOURCE_EXHAUSTED:
    case status.INTERNAL: // grpc-js reports some connection resets with this code.
      return failure("Disconnected", message, { facts });
    default:
      return failure("UnknownServerError", message, { facts });
  }
}

/** Reads google.rpc.Status and its ErrorInfo directly, which saves a dependency. */
function fromErrorInfo({ metadata }: StatusObject): LogClusterError | undefined {
  const [trailer] = metadata.get("grpc-status-details-bin");
  if (!Buffer.isBuffer(trailer)) return undefined;
  try {
    const info = fields(trailer, 3)
      .filter((any) => text(any, 1).endsWith("/google.rpc.ErrorInfo"))
      .flatMap((any) => fields(any, 2))
      .find((candidate) => text(candidate, 2) === "logcluster");
    if (!info) return undefined;
    const entries = fields(info, 3).map((entry) => [text(entry, 1), text(entry, 2)] as const);
    const { code, retriable, definite, hint, refresh_metadata: _, ...facts } = Object.fromEntries(entries);
    return new LogClusterError({
      name: text(info, 1),
      code: Number(code ?? -1),
      message: text(trailer, 2),
      retriable: retriable === "true",
      definite: definite === "true",
      hint,
      facts,
    });
  } catch {
    return undefined; // The status code still describes the error.
  }
}

function fields(message: Uint8Array, fieldNumber: number): Uint8Array[] {
  const found = [];
  for (const reader = new BinaryReader(message); reader.pos < reader.len;) {
    const [number, type] = reader.tag();
    if (number === fieldNumber && type === WireType.LengthDelimited) found.push(reader.bytes());
    else reader.skip(type);
  }
  return found;
}

function text(message: Uint8Array, fieldNumber: number): string {
  return new TextDecoder().decode(fields(message, fieldNumber)[0]);
}
