package example;

import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Channel;
import io.grpc.Deadline;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.stub.BlockingClientCall;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.TimeoutException;
import logcluster.v1.Broker;
import logcluster.v1.ErrorDetail;
import logcluster.v1.GetMetadataRequest;
import logcluster.v1.MetadataServiceGrpc;

/** Finds the leader of a topic's partition 0, and retries. */
final class Cluster {
  /** A broker that sends nothing for this long counts as failed. */
  private static final int SILENCE_MAX_S = 3;
  private static final int OUTAGE_MAX_S = 60;
  private static final int BACKOFF_MS = 100;

  /** Uses one broker until it is done or fails. It runs {@code alive} after each successful response of a stream. */
  interface Attempt<T> {
    T run(Channel broker, Runnable alive) throws Exception;
  }

  /** The error of one topic or partition in a response. */
  static final class ItemException extends Exception {
    final boolean retriable;

    ItemException(ErrorDetail detail) {
      super(detail.getName() + ": " + detail.getMessage());
      retriable = detail.getRetriable();
    }
  }

  private final String topic;
  private volatile List<String> addresses;

  Cluster(List<String> bootstrap, String topic) {
    this.addresses = bootstrap;
    this.topic = topic;
  }

  /** Tries the brokers in turn, until the work succeeds or fails permanently. */
  <T> T onAnyBroker(String name, Attempt<T> work) throws Exception {
    Deadline[] giveUp = {Deadline.after(OUTAGE_MAX_S, SECONDS)};
    for (int turn = 0; ; turn++) {
      var known = addresses;
      try {
        return attempt(known.get(turn % known.size()), work, () -> giveUp[0] = Deadline.after(OUTAGE_MAX_S, SECONDS));
      } catch (Exception error) {
        if (!isRetriable(error) || giveUp[0].isExpired()) throw error;
        System.err.println("retrying " + name + ": " + error);
        Thread.sleep(BACKOFF_MS);
      }
    }
  }

  /** Looks up the leader before each attempt. */
  <T> T onLeader(String name, Attempt<T> work) throws Exception {
    return onAnyBroker(name, (broker, alive) -> attempt(findLeader(broker), work, alive));
  }

  private static <T> T attempt(String address, Attempt<T> work, Runnable alive) throws Exception {
    ManagedChannel broker = Grpc.newChannelBuilder(address, InsecureChannelCredentials.create()).build();
    try {
      return work.run(broker, alive);
    } finally {
      broker.shutdownNow();
    }
  }

  private String findLeader(Channel via) throws Exception {
    var request = GetMetadataRequest.newBuilder().addTopics(topic).build();
    var metadata = MetadataServiceGrpc.newBlockingV2Stub(via).withDeadline(deadline()).getMetadata(request);
    check(metadata.getTopics(0).getError());
    // Use all brokers from now on: the bootstrap brokers may be the ones that fail.
    addresses = metadata.getBrokersList().stream().map(Cluster::address).toList();
    var partition = metadata.getTopics(0).getPartitions(0);
    for (var broker : metadata.getBrokersList()) {
      if (partition.hasLeaderId() && partition.getLeaderId() == broker.getBrokerId()) return address(broker);
    }
    throw Status.UNAVAILABLE.withDescription("the partition has no leader").asException();
  }

  private static String address(Broker broker) {
    String host = broker.getHost();
    return (host.contains(":") ? "[" + host + "]" : host) + ":" + broker.getGrpcPort();
  }

  static Deadline deadline() {
    return Deadline.after(SILENCE_MAX_S, SECONDS);
  }

  /** Does nothing if the stream has ended, which {@link #receive} then reports. */
  static <T> void send(BlockingClientCall<T, ?> stream, T message) throws Exception {
    stream.write(message, SILENCE_MAX_S, SECONDS);
  }

  static <T> T receive(BlockingClientCall<?, T> stream) throws Exception {
    T message = stream.read(SILENCE_MAX_S, SECONDS);
    if (message == null) throw Status.UNAVAILABLE.withDescription("the stream ended").asException();
    return message;
  }

  static void check(ErrorDetail detail) throws ItemException {
    if (detail.getCode() != 0) throw new ItemException(detail);
  }

  private static boolean isRetriable(Exception error) {
    if (error instanceof ItemException item) return item.retriable;
    return switch (Status.fromThrowable(error).getCode()) {
      case UNAVAILABLE, DEADLINE_EXCEEDED, CANCELLED, RESOURCE_EXHAUSTED -> true;
      // grpc-java can report a write to a closed connection as UNKNOWN.
      default -> error instanceof TimeoutException || error.getCause() instanceof IOException;
    };
  }
}
