import { isIP } from "node:net";
import type { ConnectionOptions } from "node:tls";
import * as grpc from "@grpc/grpc-js";
import type { Endpoint } from "./addresses.js";
import { onAbort } from "./async.js";
import type { LogClusterError } from "./errors.js";
import { MiB } from "./records.js";
import { fromTrailers, fromTransport } from "./status.js";

const BROKER_FAULTS = ["BrokerNotAvailable", "Disconnected", "NotReady", "ShuttingDown"];

/** One TCP connection. It closes when it fails, and its calls are retried on the next one. */
export class Channel {
  readonly client: grpc.Client;
  readonly lifetime = new AbortController();
  /** When the broker last responded to any call. */
  answeredAt = 0;
  readonly #address: string;

  constructor(endpoint: Endpoint, credentials: grpc.ChannelCredentials, clientId = "logcluster-typescript") {
    const { address, target, serverName } = endpoint;
    this.#address = address;
    this.client = new grpc.Client(target, destroyingSockets(credentials, this.lifetime.signal), {
      "grpc.default_authority": address,
      ...(serverName && { "grpc.ssl_target_name_override": serverName }),
      // A shared subchannel would keep the failed connection, or wait for its reconnect backoff.
      "grpc.use_local_subchannel_pool": 1,
      "grpc.enable_retries": 0,
      "grpc.enable_http_proxy": 0,
      "grpc.enable_channelz": 0,
      "grpc.service_config_disable_resolution": 1,
      "grpc.max_receive_message_length": 17 * MiB,
      "grpc-node.flow_control_window": 4 * MiB,
      "grpc.primary_user_agent": clientId,
    });
    onAbort(this.lifetime.signal, () => setImmediate(() => this.client.close()));
  }

  /** Returns the error of a call that has waited since the given time. Closes the channel if it is broken or silent. */
  failed({ code, details, metadata }: Partial<grpc.StatusObject>, waitingSince: number): LogClusterError {
    const refusal = fromTrailers(metadata);
    const isConnected =
      !this.lifetime.signal.aborted &&
      this.client.getChannel().getConnectivityState(false) === grpc.connectivityState.READY;
    const error = refusal ?? fromTransport(code!, `${this.#address}: ${details}`, isConnected);
    if (refusal) this.answeredAt = performance.now();
    // Earlier calls can have been answered just before the broker froze.
    const isSilent = error.name === "RequestTimedOut" && this.answeredAt < (waitingSince + performance.now()) / 2;
    if (isSilent || BROKER_FAULTS.includes(error.name)) this.lifetime.abort();
    return error;
  }
}

/** grpc-js closes sockets only gracefully, so a frozen broker would keep the process alive. */
function destroyingSockets(base: grpc.ChannelCredentials, signal: AbortSignal): grpc.ChannelCredentials {
  const credentials: grpc.ChannelCredentials = Object.create(base);
  credentials._createSecureConnector = (...args) => {
    const connector = base._createSecureConnector(...args);
    omitAddressAsServerName(connector);
    const connect = connector.connect.bind(connector);
    connector.connect = (socket) => {
      const listener = onAbort(signal, () => setImmediate(() => socket.destroy()));
      return connect(socket.once("close", () => listener?.[Symbol.dispose]()));
    };
    return connector;
  };
  return credentials;
}

/** grpc-js sends an IP address as the TLS server name, which Node.js refuses. The certificate must still match `host`. */
function omitAddressAsServerName(connector: object): void {
  const { connectionOptions: options } = connector as { connectionOptions?: ConnectionOptions };
  if (options?.servername && isIP(options.servername)) delete options.servername;
}
