package logcluster.client;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.Objects.requireNonNull;
import static java.util.stream.Collectors.joining;
import static logcluster.v1.AuthenticationServiceGrpc.getWhoAmIMethod;
import static logcluster.v1.MessagingServiceGrpc.getCreateTopicMethod;
import static logcluster.v1.MessagingServiceGrpc.getDescribeLagMethod;
import static logcluster.v1.MessagingServiceGrpc.getDescribeTopicMethod;

import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.InsecureChannelCredentials;
import io.grpc.TlsChannelCredentials;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Deque;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.stream.Stream;
import logcluster.v1.CreateTopicRequest;
import logcluster.v1.DescribeLagRequest;
import logcluster.v1.DescribeTopicRequest;
import logcluster.v1.PartitionLag;
import logcluster.v1.SubscribeOptions;
import logcluster.v1.TopicInfo;
import logcluster.v1.TransactRequest;
import logcluster.v1.WhoAmIRequest;

/**
 * A connection to a cluster, through any broker or a load balancer. Thread-safe: an application
 * needs only one.
 */
public final class Client implements AutoCloseable {
  static final System.Logger LOG = System.getLogger("logcluster.client");
  private static final Duration CONNECT = Duration.ofSeconds(5);
  private static final Duration LAST_CALLS = Duration.ofSeconds(1);
  private static final int MAX_CHAINED_SENDS = 16;

  /** The failures of closing that {@link #close} has not thrown yet. */
  private final Deque<RuntimeException> failures = new ConcurrentLinkedDeque<>();

  /** What to close. Each removes itself, even if closing fails. */
  final Deque<Resource> opened = new ConcurrentLinkedDeque<>();

  final Deque<ByteString> transactionTokens = new ConcurrentLinkedDeque<>();
  final Sends sends = new Sends();
  final Connection connection;
  final Propagator propagator;
  final Duration timeout;
  final String transactionalIdPrefix;

  private Client(Options options) {
    connection = new Connection(options);
    propagator = options.propagator;
    timeout = options.timeout;
    transactionalIdPrefix = options.transactionalIdPrefix;
    try {
      verify();
    } catch (RuntimeException e) {
      connection.close();
      throw e;
    }
  }

  private void verify() {
    try {
      new Retry(connection, CONNECT).call(getWhoAmIMethod(), WhoAmIRequest::getDefaultInstance);
    } catch (LogClusterException e) {
      if (!e.name().equals(LogClusterException.REQUEST_TIMED_OUT)) {
        throw e;
      }
      // The first broker may hang, or a new JVM may have spent the time loading classes.
      var patient = new Retry(connection, CONNECT.multipliedBy(3));
      patient.call(getWhoAmIMethod(), WhoAmIRequest::getDefaultInstance);
    }
  }

  /** Connects to {@code host:port}, or to one of several addresses separated by commas. */
  public static Client connect(String addresses) {
    return connect(addresses, options -> {});
  }

  /** Connects and verifies the credentials. Gives up after 5 seconds, or 20 without any answer. */
  public static Client connect(String addresses, Consumer<Options> configure) {
    var options = new Options(addresses);
    configure.accept(options);
    boolean safe = !options.authenticates || options.transport != Options.PLAINTEXT;
    for (String address : options.addresses) {
      boolean valid =
          address.matches("([\\w.-]+|\\[[\\w:.%]+]):\\d{1,5}")
              && Integer.parseInt(address.substring(address.lastIndexOf(':') + 1)) < 65_536;
      require(valid, "expected host:port, but got '" + address + "'");
      boolean loopback = address.matches("(localhost|127(\\.\\d+){3}|\\[::1]):\\d+");
      require(safe || loopback, "credentials require TLS, except for a loopback address");
    }
    return new Client(options);
  }

  /** Opens a producer. Throws at once if the topic or the permission to write it is missing. */
  public <T> Producer<T> producer(String topic, Codec<T> codec) {
    return new Producer<>(this, topic, codec);
  }

  /**
   * Returns when the broker has accepted the subscription.
   *
   * @param configure sets the options, as in {@code options -> options.setGroup("billing")}
   */
  public <T> Subscription<T> subscribe(
      String topic, Codec<T> codec, Consumer<SubscribeOptions.Builder> configure) {
    return subscribe(topic, codec, AckMode.AUTOMATIC, configure);
  }

  /** Like {@link #subscribe(String, Codec, Consumer)}, and selects what acknowledges a record. */
  public <T> Subscription<T> subscribe(
      String topic, Codec<T> codec, AckMode mode, Consumer<SubscribeOptions.Builder> configure) {
    var options = SubscribeOptions.newBuilder().addTopics(topic).setProcess(processName());
    configure.accept(options.setSubscriberId(UUID.randomUUID().toString()));
    return new Subscription<>(this, options.setEncoded(true).build(), codec, requireNonNull(mode));
  }

  /** Starts a worker. Throws at once if the topic or a permission is missing. */
  public <T> Worker<T> work(
      String topic, Codec<T> codec, Worker.Options options, Worker.Handler<T> handler) {
    return new Worker<>(this, topic, codec, options, handler);
  }

  /** Writes all of these records, or none. The limits are 10,000 records and 16 MiB. */
  public void transact(List<? extends Output<?>> outputs) {
    new Transaction(this).commit(TransactRequest.newBuilder(), outputs);
  }

  /**
   * Creates a topic, and returns when it accepts records.
   *
   * @param configure sets the options, as in {@code t -> t.setPartitions(6).setExistOk(true)}
   */
  public TopicInfo createTopic(String name, Consumer<CreateTopicRequest.Builder> configure) {
    var request = CreateTopicRequest.newBuilder().setName(name);
    configure.accept(request);
    var retry = retry();
    return retry
        .call(getCreateTopicMethod(), () -> request.setIsRetry(retry.uncertain).build())
        .getTopic();
  }

  /** Returns a topic's partitions and settings. */
  public TopicInfo describeTopic(String name) {
    var request = DescribeTopicRequest.newBuilder().setName(name);
    return retry().call(getDescribeTopicMethod(), request::build).getTopic();
  }

  /** Returns how far a consumer group or a queue is behind in each partition. */
  public List<PartitionLag> lag(String group) {
    var request = DescribeLagRequest.newBuilder().setGroup(group);
    return retry().call(getDescribeLagMethod(), request::build).getPartitionsList();
  }

  /**
   * Closes this client's workers, subscriptions and producers, and then its connection. In a
   * handler or a producer's callback, it returns without waiting, and leaves failures to the next
   * call.
   *
   * @throws LogClusterException the first of their failures, with the others suppressed
   */
  @Override
  public void close() {
    close(Threads.FOREVER);
  }

  /**
   * Like {@link #close()}, but waits only this long. It then interrupts the handlers, fails the
   * unconfirmed sends, and takes up to a second more to give back jobs and commit.
   *
   * @throws LogClusterException {@code RequestTimedOut}, which says what is unconfirmed
   */
  public void close(Duration limit) {
    all(Worker.class).forEach(each -> each.stop());
    all(Subscription.class).forEach(each -> each.stop());
    if (opened.contains(Threads.CALLER.get())) {
      Threads.POOL.execute(() -> {
        shutDown(limit);
        failures.stream().limit(1).forEach(e -> LOG.log(WARNING, "Cannot close cleanly", e));
      });
      return;
    }
    shutDown(limit);
    var first = failures.poll();
    if (first != null) {
      for (var other = failures.poll(); other != null; other = failures.poll()) {
        first.addSuppressed(other);
      }
      throw first;
    }
  }

  private void shutDown(Duration limit) {
    var closing = CompletableFuture.runAsync(this::closeAll, Threads.POOL);
    if (completes(closing, limit)) {
      return;
    }
    String unconfirmed =
        opened.stream().map(Resource::abort).filter(text -> !text.isEmpty()).collect(joining(", "));
    completes(closing, LAST_CALLS);
    connection.close();
    if (!unconfirmed.isEmpty()) {
      failures.addFirst(Failure.TIMED_OUT.error("closed without confirming " + unconfirmed, null));
    }
  }

  /** Ignores interrupts. */
  private static boolean completes(CompletableFuture<Void> task, Duration limit) {
    long nanos = TimeUnit.NANOSECONDS.convert(limit);
    return task.thenApply(done -> true)
        .completeOnTimeout(false, nanos, TimeUnit.NANOSECONDS)
        .join();
  }

  private void closeAll() {
    synchronized (failures) {
      while (!opened.isEmpty()) {
        // Handlers and loops may use producers until they end.
        closeTogether(opened.stream().filter(resource -> !(resource instanceof Producer)));
        all(Producer.class).forEach(each -> each.stop());
        Threads.uninterrupted(this::awaitChainedSends);
        closeTogether(all(Producer.class));
      }
      connection.close();
    }
  }

  /** A callback may send to any producer, including one that was idle a moment ago. */
  private void awaitChainedSends() {
    var deadline = Threads.after(timeout);
    for (int round = 0; round < MAX_CHAINED_SENDS; round++) {
      if (deadline.isExpired() || !all(Producer.class).allMatch(each -> each.awaitSent())) {
        return;
      }
    }
  }

  private void closeTogether(Stream<? extends Resource> resources) {
    var closing =
        resources.map(each -> CompletableFuture.runAsync(() -> closeOne(each), Threads.POOL));
    closing.toList().forEach(CompletableFuture::join);
  }

  private void closeOne(Resource resource) {
    try {
      resource.close();
    } catch (RuntimeException e) {
      failures.add(e);
    }
  }

  private <R> Stream<R> all(Class<R> kind) {
    return opened.stream().filter(kind::isInstance).map(kind::cast);
  }

  Retry retry() {
    return new Retry(connection, timeout);
  }

  /** Returns HOST:PID, by which operators recognize a member or worker. */
  static String processName() {
    String host;
    try {
      host = InetAddress.getLocalHost().getHostName();
    } catch (UnknownHostException e) {
      host = System.getenv().getOrDefault("HOSTNAME", "unknown");
    }
    return host.substring(0, Math.min(host.length(), 200)) + ":" + ProcessHandle.current().pid();
  }

  /** Converts a time limit, of which zero means none. */
  static long limitMs(Duration limit) {
    require(!limit.isNegative(), "the time limit is negative");
    return limit.isZero() ? 0 : Math.max(1, TimeUnit.MILLISECONDS.convert(limit));
  }

  static void require(boolean condition, String message) {
    if (!condition) {
      throw new IllegalArgumentException(message);
    }
  }

  static void checkState(boolean condition, String message) {
    if (!condition) {
      throw new IllegalStateException(message);
    }
  }

  /** The options of a client. */
  public static final class Options {
    private static final ChannelCredentials PLAINTEXT = InsecureChannelCredentials.create();

    final List<String> addresses;
    ChannelCredentials transport = PLAINTEXT;
    Credentials credentials = Credentials.none();
    boolean authenticates;
    Propagator propagator = Propagator.NONE;
    String clientId = "logcluster-java";
    String transactionalIdPrefix = "";
    Duration timeout = Duration.ofMinutes(2);

    private Options(String addresses) {
      this.addresses = List.of(addresses.strip().split("\\s*,\\s*", -1));
    }

    /** Uses TLS, with the JVM's trust store unless the settings name CA certificates. */
    public Options tls(TlsChannelCredentials.Builder settings) {
      transport = settings.build();
      return this;
    }

    /** Authenticates with a password. Requires TLS, except on this machine. */
    public Options user(String name, String password) {
      return authenticate(Credentials.password(name, password));
    }

    /** Takes the password from the first line of a file, which may change at any time. */
    public Options user(String name, Path passwordFile) {
      return authenticate(Credentials.password(name, requireNonNull(passwordFile)));
    }

    /** Asks the provider for the password at each call, so it should cache. */
    public Options user(String name, Supplier<String> passwordProvider) {
      return authenticate(Credentials.password(name, requireNonNull(passwordProvider)));
    }

    /** Uses bearer tokens instead. The provider is asked for each call, so it should cache. */
    public Options token(Supplier<String> provider) {
      return authenticate(Credentials.token(provider));
    }

    private Options authenticate(Credentials source) {
      credentials = source;
      authenticates = true;
      return this;
    }

    /** Passes the trace context of each send on to the handler of its record. */
    public Options propagator(Propagator propagator) {
      this.propagator = requireNonNull(propagator);
      return this;
    }

    /** Names this application in quotas, group descriptions and logs. */
    public Options clientId(String clientId) {
      this.clientId = clientId;
      return this;
    }

    /** Sets how transactional IDs start, for ACLs. The default is the user's name and a dot. */
    public Options transactionalIdPrefix(String prefix) {
      transactionalIdPrefix = prefix;
      return this;
    }

    /** Sets how long a request is retried. The default is two minutes. */
    public Options timeout(Duration timeout) {
      this.timeout = timeout;
      return this;
    }
  }
}
