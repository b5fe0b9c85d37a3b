package logcluster.client;

import static java.lang.System.Logger.Level.WARNING;
import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNull;
import static logcluster.v1.AuthenticationServiceGrpc.getWhoAmIMethod;

import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.InsecureChannelCredentials;
import io.grpc.TlsChannelCredentials;
import java.net.URI;
import java.time.Duration;
import java.util.Base64;
import java.util.Deque;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.stream.Stream;
import logcluster.v1.SubscribeOptions;
import logcluster.v1.TransactRequest;
import logcluster.v1.WhoAmIRequest;

/**
 * A connection to a cluster, through any broker or a load balancer. Thread-safe: an application
 * needs only one.
 */
public final class Client implements AutoCloseable {
  static final System.Logger LOG = System.getLogger("logcluster.client");
  private static final Duration CONNECT = Duration.ofSeconds(5);
  private static final int MAX_CHAINED_SENDS = 16;

  /** The failures of closing that {@link #close} has not thrown yet. */
  private final Deque<RuntimeException> failures = new ConcurrentLinkedDeque<>();

  /** What to close. Each removes itself, even if closing fails. */
  final Deque<AutoCloseable> opened = new ConcurrentLinkedDeque<>();

  final Deque<ByteString> transactionTokens = new ConcurrentLinkedDeque<>();
  final Connection connection;
  final Duration timeout;
  final String transactionalIdPrefix;

  private Client(Options options) {
    connection = new Connection(options);
    timeout = options.timeout;
    transactionalIdPrefix = options.transactionalIdPrefix;
    try {
      verify();
      connection.renewable = options.bearer;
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
    boolean safe = options.authorization == null || options.credentials != Options.PLAINTEXT;
    for (String address : options.addresses) {
      boolean valid =
          address.matches("[^/]+:\\d{1,5}") && URI.create("//" + address).getPort() < 65_536;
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
    var options = SubscribeOptions.newBuilder().addTopics(topic);
    configure.accept(options.setSubscriberId(UUID.randomUUID().toString()));
    return new Subscription<>(this, options.build(), codec);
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
   * Closes this client's workers, subscriptions and producers, and then its connection. In a
   * handler or a producer's callback, it returns without waiting, and leaves failures to the next
   * call.
   *
   * @throws LogClusterException the first of their failures, with the others suppressed
   */
  @Override
  public void close() {
    all(Worker.class).forEach(each -> each.stop());
    if (opened.contains(Threads.CALLER.get())) {
      Threads.POOL.execute(() -> shutDown(e -> LOG.log(WARNING, "Cannot close cleanly", e)));
      return;
    }
    all(Subscription.class).forEach(each -> each.stop());
    shutDown(
        first -> {
          failures.stream().skip(1).forEach(first::addSuppressed);
          failures.clear();
          throw first;
        });
  }

  private void shutDown(Consumer<RuntimeException> onFailure) {
    synchronized (failures) {
      while (!opened.isEmpty()) {
        // Handlers and loops may use producers until they end.
        closeTogether(opened.stream().filter(resource -> !(resource instanceof Producer)));
        all(Producer.class).forEach(each -> each.stop());
        Threads.uninterrupted(this::awaitChainedSends);
        closeTogether(all(Producer.class));
      }
      connection.close();
      if (!failures.isEmpty()) {
        onFailure.accept(failures.peek());
      }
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

  private void closeTogether(Stream<? extends AutoCloseable> resources) {
    var closing =
        resources.map(each -> CompletableFuture.runAsync(() -> closeOne(each), Threads.POOL));
    closing.toList().forEach(CompletableFuture::join);
  }

  private void closeOne(AutoCloseable resource) {
    try {
      resource.close();
    } catch (Exception e) {
      failures.add(e instanceof RuntimeException error ? error : new CompletionException(e));
    }
  }

  private <R> Stream<R> all(Class<R> kind) {
    return opened.stream().filter(kind::isInstance).map(kind::cast);
  }

  Retry retry() {
    return new Retry(connection, timeout);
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
    ChannelCredentials credentials = PLAINTEXT;
    Supplier<String> authorization;
    boolean bearer;
    String clientId = "logcluster-java";
    String transactionalIdPrefix = "";
    Duration timeout = Duration.ofMinutes(2);

    private Options(String addresses) {
      this.addresses = List.of(addresses.strip().split("\\s*,\\s*", -1));
    }

    /** Uses TLS, with the JVM's trust store unless the settings name CA certificates. */
    public Options tls(TlsChannelCredentials.Builder settings) {
      credentials = settings.build();
      return this;
    }

    /** Authenticates with a password. Requires TLS, except on this machine. */
    public Options user(String name, String password) {
      byte[] pair = (name + ":" + requireNonNull(password, "the password is null")).getBytes(UTF_8);
      authorization = () -> "Basic " + Base64.getEncoder().encodeToString(pair);
      bearer = false;
      return this;
    }

    /** Uses bearer tokens instead. The provider is asked for each call, so it should cache. */
    public Options token(Supplier<String> provider) {
      authorization = () -> "Bearer " + provider.get().strip();
      bearer = true;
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
