package logcluster.client;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import io.grpc.CallOptions;
import io.grpc.ChannelCredentials;
import io.grpc.ClientCall;
import io.grpc.Context;
import io.grpc.Deadline;
import io.grpc.Grpc;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.MetadataUtils;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Supplier;

/** One TCP connection, which is replaced when it breaks or its broker fails. */
final class Connection {
  private static final Set<String> BROKER_FAULTS =
      Set.of("BrokerNotAvailable", "Disconnected", "NotReady", "ShuttingDown");
  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);
  private static final int MAX_CALLS = 256;

  private final List<String> addresses;
  private final ChannelCredentials transport;
  private final Credentials credentials;
  private final String clientId;
  private final Semaphore slots = new Semaphore(MAX_CALLS, true);

  /** Spreads clients over the IP addresses of a name. */
  private final int firstIp = ThreadLocalRandom.current().nextInt(1 << 16);

  // The monitor guards the rest. A replaced channel stays open until its calls have ended.
  private final List<ManagedChannel> channels = new ArrayList<>();
  private Link link;
  private long failures;
  private boolean closed;

  Connection(Client.Options options) {
    addresses = options.addresses;
    transport = options.transport;
    credentials = options.credentials;
    clientId = options.clientId;
  }

  /** Prepares a call. May block on a name server or the provider of the credentials. */
  Attempt attempt() {
    return new Attempt(link(), credentials.header());
  }

  /** Makes a call as soon as few enough others are running. */
  <R> R inSlot(Deadline deadline, Supplier<R> call) {
    try {
      if (!slots.tryAcquire(deadline.timeRemaining(NANOSECONDS), NANOSECONDS)) {
        throw Failure.OVERLOADED.error("too many calls are waiting", null).withDefinite(true);
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      Threads.checkInterrupt();
    }
    try {
      return call.get();
    } finally {
      slots.release();
    }
  }

  synchronized void close() {
    closed = true;
    channels.forEach(ManagedChannel::shutdownNow);
  }

  private Link link() {
    while (true) {
      long turn;
      synchronized (this) {
        Client.checkState(!closed, "the client is closed");
        if (link != null) {
          return link;
        }
        turn = failures;
      }
      dial(turn);
    }
  }

  /** Each failure moves on to the next address, and each round to the next IP of every name. */
  private void dial(long turn) {
    String address = addresses.get((int) (turn % addresses.size()));
    String host = address.substring(0, address.lastIndexOf(':'));
    int port = Integer.parseInt(address.substring(host.length() + 1));
    List<String> ips;
    try {
      ips =
          Arrays.stream(InetAddress.getAllByName(host))
              .map(InetAddress::getHostAddress)
              .sorted()
              .toList();
    } catch (UnknownHostException e) {
      retire(turn);
      throw Failure.UNREACHABLE.error("cannot resolve " + e.getMessage(), e);
    }
    String ip = ips.get((int) ((firstIp + turn / addresses.size()) % ips.size()));
    synchronized (this) {
      if (link == null && turn == failures && !closed) {
        var builder = Grpc.newChannelBuilderForAddress(ip, port, transport).overrideAuthority(host);
        builder.userAgent(clientId).disableRetry().proxyDetector(target -> null);
        builder.maxInboundMessageSize(32 << 20).maxInboundMetadataSize(64 << 10);
        link = new Link(address, turn, builder.build());
        channels.removeIf(ManagedChannel::isTerminated);
        channels.add(link.channel);
      }
    }
  }

  private synchronized void retire(long turn) {
    if (turn == failures) {
      failures++;
      if (link != null) {
        link.channel.shutdown();
      }
      link = null;
    }
  }

  private static final class Link {
    final String address;
    final long turn;
    final ManagedChannel channel;
    volatile long answeredAt = System.nanoTime();

    Link(String address, long turn, ManagedChannel channel) {
      this.address = address;
      this.turn = turn;
      this.channel = channel;
    }
  }

  /** One call, which reports what it learns about the connection and the credentials. */
  final class Attempt {
    private final Link used;
    private final String authorization;
    private volatile long waitingSince = System.nanoTime();

    private Attempt(Link used, String authorization) {
      this.used = used;
      this.authorization = authorization;
    }

    <Q, R> ClientCall<Q, R> newCall(MethodDescriptor<Q, R> method, CallOptions options) {
      var headers = new Metadata();
      if (authorization != null) {
        headers.put(AUTHORIZATION, authorization);
      }
      // In an application's own gRPC handler, the call must not inherit that handler's deadline.
      var previous = Context.ROOT.attach();
      try {
        return MetadataUtils.newAttachHeadersInterceptor(headers)
            .interceptCall(method, options, used.channel);
      } finally {
        Context.ROOT.detach(previous);
      }
    }

    /** Notes that the call was accepted. */
    void succeeded() {
      heard();
      credentials.accepted(authorization);
    }

    /** Notes a sign of life. */
    void heard() {
      used.answeredAt = waitingSince = System.nanoTime();
    }

    /** Returns the error of the call, and gives up the connection if another may do better. */
    LogClusterException failed(StatusRuntimeException thrown) {
      var error = Failure.translate(used.address, thrown);
      boolean isAnswer = error.getCause() == null;
      boolean isUnanswered = !isAnswer && Failure.TIMED_OUT.is(error);
      if (BROKER_FAULTS.contains(error.name()) || (isUnanswered && isSilent())) {
        retire(used.turn);
      } else if (isAnswer) {
        heard();
      }
      boolean renewable = Failure.NO_CREDENTIALS.is(error) && credentials.refused(authorization);
      return renewable ? error.retriableAfter(1_000) : error;
    }

    /** Answers that were already on their way when this call began to wait prove nothing. */
    private boolean isSilent() {
      long now = System.nanoTime();
      return now - used.answeredAt >= (now - waitingSince) * 3 / 4;
    }
  }
}
