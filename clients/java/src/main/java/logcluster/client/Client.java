package logcluster.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNull;
import static logcluster.v1.AuthenticationServiceGrpc.getWhoAmIMethod;

import io.grpc.ChannelCredentials;
import io.grpc.InsecureChannelCredentials;
import io.grpc.TlsChannelCredentials;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Base64;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import logcluster.v1.WhoAmIRequest;

/**
 * A connection to a cluster, through any broker or a load balancer. Thread-safe: an application
 * needs only one.
 *
 * <pre>{@code
 * try (var client = Client.connect("localhost:7070")) {
 *   var codec = Codec.json(Order.class);
 *   client.producer("orders", codec).send("ada", new Order(1, "ada"));
 *   for (var message : client.subscription("orders", codec).group("billing").open()) {
 *     bill(message.value());
 *   }
 * }
 * }</pre>
 */
public final class Client implements AutoCloseable {
  static final System.Logger LOG = System.getLogger("logcluster.client");

  /** Producers come last, because handlers and readers may use them until they have finished. */
  private static final List<Class<?>> CLOSING_ORDER =
      List.of(Worker.class, Subscription.class, Producer.class);

  final Connection connection;

  private final Transactor transactor;
  private final Map<Object, Runnable> closers = new ConcurrentHashMap<>();
  private final Set<Class<?>> closedKinds = ConcurrentHashMap.newKeySet();

  private Client(Connection connection, String transactionalIdPrefix) {
    this.connection = connection;
    this.transactor = new Transactor(connection, transactionalIdPrefix);
  }

  /** Connects with the default options. See {@link #builder}. */
  public static Client connect(String... addresses) {
    return builder(addresses).connect();
  }

  /**
   * Takes {@code host:port} addresses, which may be separated by commas. The client tries them in
   * turn.
   */
  public static Builder builder(String... addresses) {
    return new Builder(addresses);
  }

  /** Opens a producer. Throws at once if the topic or the permission to write it is missing. */
  public <T> Producer<T> producer(String topic, Codec<T> codec) {
    var producer = new Producer<>(this, topic, codec);
    return adopt(producer, producer::close);
  }

  /** Prepares a subscription to a topic. */
  public <T> Subscription.Builder<T> subscription(String topic, Codec<T> codec) {
    return subscription(List.of(topic), codec);
  }

  /** Prepares a subscription to several topics. */
  public <T> Subscription.Builder<T> subscription(Collection<String> topics, Codec<T> codec) {
    return new Subscription.Builder<>(this, topics, codec);
  }

  /** Prepares a worker. Each record of the topic goes to one of the group's workers. */
  public <T> Worker.Builder<T> worker(String group, String topic, Codec<T> codec) {
    return new Worker.Builder<>(this, group, topic, codec);
  }

  /** Writes all records that {@code body} adds, or none. */
  public void transact(Consumer<Transaction> body) {
    transact(List.of(), body);
  }

  /** Like {@link #transact(Collection, Consumer)}, with one input. */
  public boolean transact(Delivery<?> input, Consumer<Transaction> body) {
    return transact(List.of(input), body);
  }

  /**
   * Writes records and acknowledges inputs atomically. If this returns false or throws, the inputs
   * are not acknowledged automatically, and those that are unfinished are delivered again.
   *
   * @param inputs unacknowledged jobs, or messages of subscriptions with a group
   * @param body adds the records. It runs at most once, on this thread.
   * @return true if committed, or false if nothing was written because an input is no longer held
   */
  public boolean transact(Collection<? extends Delivery<?>> inputs, Consumer<Transaction> body) {
    return transactor.transact(inputs, body);
  }

  /**
   * Closes this client's workers, subscriptions and producers, and then its connection. In a
   * worker's handler, it returns without waiting.
   *
   * @throws LogClusterException the first of their failures, with the others suppressed
   */
  @Override
  public void close() {
    for (var resource : closers.keySet()) {
      if (resource instanceof Worker<?> worker) {
        worker.stop();
      }
    }
    if (Worker.isInHandlerOf(this)) {
      Threads.POOL.execute(this::close); // The handler's job still needs the connection.
      return;
    }
    var failures = new ArrayDeque<RuntimeException>();
    for (var kind : CLOSING_ORDER) {
      closedKinds.add(kind);
      for (var entry : closers.entrySet()) {
        try {
          if (kind.isInstance(entry.getKey())) {
            entry.getValue().run();
          }
        } catch (RuntimeException e) {
          failures.add(e);
        }
      }
    }
    connection.close();
    var first = failures.poll();
    if (first != null) {
      failures.forEach(first::addSuppressed);
      throw first;
    }
  }

  <R> R adopt(R resource, Runnable closer) {
    closers.put(resource, closer);
    if (closedKinds.contains(resource.getClass())) {
      closer.run();
      throw new IllegalStateException("the client is closed");
    }
    return resource;
  }

  void forget(Object resource) {
    closers.remove(resource);
  }

  static void require(boolean condition, String message) {
    if (!condition) {
      throw new IllegalArgumentException(message);
    }
  }

  /** The options of a client. */
  public static final class Builder {
    private static final Duration CONNECT_TIMEOUT = Duration.ofSeconds(5);
    private static final String ADDRESS = "([\\w.-]+|\\[[\\p{XDigit}:.]+]):\\d{1,5}";
    private static final String LOOPBACK = "(?i)(localhost|127(\\.\\d+){3}|\\[::1]):\\d+";

    private final List<String> addresses;
    private boolean tls;
    private Path authority;
    private Path certificate;
    private Path privateKey;
    private Callable<String> authorization;
    private String clientId = "logcluster-java";
    private String transactionalIdPrefix = "";
    private Duration timeout = Duration.ofMinutes(2);

    private Builder(String... given) {
      addresses = List.of(String.join(",", given).strip().split("\\s*,\\s*", -1));
      for (String address : addresses) {
        require(
            address.matches(ADDRESS) && URI.create("//" + address).getPort() <= 65_535,
            "expected host:port, but got '" + address + "'");
      }
    }

    /** Uses TLS with the JVM's trust store. */
    public Builder tls() {
      tls = true;
      return this;
    }

    /** Uses TLS, and trusts only the CA certificates in this PEM file. */
    public Builder tls(Path authority) {
      this.authority = requireNonNull(authority);
      return tls();
    }

    /** Uses TLS, and presents a certificate. Both files are PEM, with the key in PKCS #8. */
    public Builder clientCertificate(Path certificate, Path privateKey) {
      this.certificate = requireNonNull(certificate);
      this.privateKey = requireNonNull(privateKey);
      return tls();
    }

    /** Authenticates with a password. Requires TLS, except on this machine. */
    public Builder user(String name, String password) {
      require(!name.contains(":"), "the user name must not contain a colon");
      byte[] pair = (name + ":" + requireNonNull(password, "the password is null")).getBytes(UTF_8);
      String header = "Basic " + Base64.getEncoder().encodeToString(pair);
      authorization = () -> header;
      return this;
    }

    /**
     * Authenticates with bearer tokens instead. The provider is asked for each call, so it should
     * cache. Requires TLS, except on this machine.
     */
    public Builder token(Callable<String> provider) {
      requireNonNull(provider);
      authorization =
          () -> {
            String token = provider.call().strip();
            require(token.matches("\\p{Graph}+"), "the token must be printable ASCII");
            return "Bearer " + token;
          };
      return this;
    }

    /** Names this application in quotas, group descriptions and logs. */
    public Builder clientId(String clientId) {
      require(clientId.matches("\\p{Print}+"), "the client ID must be printable ASCII");
      this.clientId = clientId;
      return this;
    }

    /** Sets how long a request is retried. The default is two minutes. */
    public Builder timeout(Duration timeout) {
      require(timeout.compareTo(Duration.ZERO) > 0, "the timeout must be positive");
      this.timeout = timeout;
      return this;
    }

    /** Sets how transactional IDs start, for ACLs. The default is the user's name and a dot. */
    public Builder transactionalIdPrefix(String prefix) {
      transactionalIdPrefix = requireNonNull(prefix);
      return this;
    }

    /** Connects and verifies the credentials, or throws within about five seconds. */
    public Client connect() {
      require(
          authorization == null || tls || addresses.stream().allMatch(a -> a.matches(LOOPBACK)),
          "credentials require TLS, except for a loopback address");
      var connection = new Connection(addresses, credentials(), authorization, clientId, timeout);
      try {
        // The first attempt is short, which leaves time for another broker if this one hangs.
        var retry = new Retry(CONNECT_TIMEOUT, 2_500);
        connection.call(getWhoAmIMethod(), retry, WhoAmIRequest::getDefaultInstance);
        return new Client(connection, transactionalIdPrefix);
      } catch (RuntimeException e) {
        connection.close();
        throw e;
      }
    }

    private ChannelCredentials credentials() {
      if (!tls) {
        return InsecureChannelCredentials.create();
      }
      var credentials = TlsChannelCredentials.newBuilder();
      try {
        if (authority != null) {
          credentials.trustManager(authority.toFile());
        }
        if (certificate != null) {
          require(
              Files.readString(privateKey).contains("-BEGIN PRIVATE KEY-"),
              "the key must be in PKCS #8; run: openssl pkcs8 -topk8 -nocrypt -in " + privateKey);
          credentials.keyManager(certificate.toFile(), privateKey.toFile());
        }
      } catch (IOException e) {
        throw new UncheckedIOException(e);
      }
      return credentials.build();
    }
  }
}
