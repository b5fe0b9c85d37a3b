import type { Socket } from "node:net";
import * as grpc from "@grpc/grpc-js";
import { Deferred, onAbort } from "./async.js";
import { MiB } from "./records.js";
import { fromStatus } from "./status.js";

const OPTIONS: grpc.ChannelOptions = {
  // A shared subchannel would keep the failed connection, or wait for its reconnect backoff.
  "grpc.use_local_subchannel_pool": 1,
  "grpc.enable_retries": 0,
  "grpc.enable_http_proxy": 0,
  "grpc.enable_channelz": 0,
  "grpc.service_config_disable_resolution": 1,
  "grpc.max_receive_message_length": 17 * MiB,
  "grpc-node.flow_control_window": 4 * MiB,
};

/** What one attempt of a call needs. */
export interface Attempt {
  readonly channel: Channel;
  readonly metadata: grpc.Metadata;
  readonly timeoutMs: number;
  readonly isRetry: boolean;
  readonly signal: AbortSignal | undefined;
}

/** One TCP connection. After a failure, it is retired and replaced. */
export class Channel {
  readonly #client: grpc.Client;
  #socket: Socket | undefined;
  #calls = 0;
  #retired = false;

  constructor(
    readonly address: string,
    credentials: grpc.ChannelCredentials,
    clientId: string,
  ) {
    // grpc-js closes sockets only gracefully, so a frozen broker would keep the process alive.
    const observed = observeSockets(credentials, (socket) => {
      this.#socket = socket;
      this.#closeIfUnused();
    });
    this.#client = new grpc.Client(`dns:${address}`, observed, { ...OPTIONS, "grpc.primary_user_agent": clientId });
  }

  get retired(): boolean {
    return this.#retired;
  }

  async unary<I, O>(method: grpc.MethodDefinition<I, O>, request: I, attempt: Attempt): Promise<O> {
    const { promise, resolve, reject } = new Deferred<O>();
    const call = this.#client.makeUnaryRequest(
      method.path,
      method.requestSerialize,
      method.responseDeserialize,
      request,
      attempt.metadata,
      { deadline: Date.now() + attempt.timeoutMs },
      (error, response) => (error ? reject(fromStatus(error, this.address)) : resolve(response as O)),
    );
    this.#track(call);
    using _ = onAbort(attempt.signal, () => call.cancel());
    return await promise;
  }

  duplex<I, O>(method: grpc.MethodDefinition<I, O>, { metadata }: Attempt): grpc.ClientDuplexStream<I, O> {
    const { path, requestSerialize, responseDeserialize } = method;
    const call = this.#client.makeBidiStreamRequest(path, requestSerialize, responseDeserialize, metadata);
    this.#track(call);
    return call;
  }

  /** Closes the connection when its calls have ended. */
  retire(): void {
    this.#retired = true;
    this.#closeIfUnused();
  }

  #track(call: grpc.ClientUnaryCall): void {
    this.#calls++;
    call.once("status", () => {
      this.#calls--;
      this.#closeIfUnused();
    });
  }

  #closeIfUnused(): void {
    if (!this.#retired || this.#calls > 0) return;
    setImmediate(() => {
      this.#client.close();
      this.#socket?.destroy();
    });
  }
}

function observeSockets(base: grpc.ChannelCredentials, observe: (socket: Socket) => void): grpc.ChannelCredentials {
  const credentials: grpc.ChannelCredentials = Object.create(base);
  credentials._createSecureConnector = (...args) => {
    const connector = base._createSecureConnector(...args);
    const connect = connector.connect.bind(connector);
    connector.connect = (socket) => {
      observe(socket);
      return connect(socket);
    };
    return connector;
  };
  return credentials;
}
