package logcluster.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import com.google.protobuf.DescriptorProtos.DescriptorProto;
import com.google.protobuf.DescriptorProtos.FileDescriptorProto;
import com.google.protobuf.Descriptors.Descriptor;
import com.google.protobuf.Descriptors.FileDescriptor;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.Message;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import logcluster.client.RegistryHttp.Problem;

/**
 * Makes codecs that read and write the framing of a schema registry. A codec never uses the
 * registry afterwards. Thread-safe, and keeps no connection open.
 */
public final class SchemaRegistry {
  public static final String ACCESS_DENIED = "RegistryAccessDenied";
  public static final String INCOMPATIBLE_SCHEMA = "IncompatibleSchema";
  public static final String REFUSED = "RegistryRefused";
  public static final String SCHEMA_NOT_FOUND = "SchemaNotFound";
  public static final String UNAVAILABLE = "RegistryUnavailable";

  /** Registries know these files, so they are not registered as references. */
  private static final String BUILT_IN = "(google/protobuf|google/type|confluent)/.*";

  private final RegistryHttp http;

  /** Takes one URL, or several separated by commas. */
  public SchemaRegistry(String urls) {
    this(urls, options -> {});
  }

  /** Checks the options, and sends no request. */
  public SchemaRegistry(String urls, Consumer<Options> configure) {
    var options = new Options();
    configure.accept(options);
    http = new RegistryHttp(urls, options);
  }

  /**
   * Returns a codec as in {@code protobuf(Subject.ofTopic("orders"), Order.getDefaultInstance())}.
   * The schema is the message's file. Each import is a reference, in a subject that is named after
   * its path.
   */
  public <T extends Message> Codec<T> protobuf(Subject subject, T prototype) {
    Descriptor message = prototype.getDescriptorForType();
    if (subject.mode() == Subject.Mode.READ_ONLY) {
      return reader(prototype, positions(subject.name(), message));
    }
    int id = identifyFile(subject, message.getFile(), new HashMap<>()).path("id").asInt();
    var framing = new Framing(id, positionIn(message.getFile().toProto(), message));
    var reader = reader(prototype, positions(subject.name(), message));
    return new Codec<>(value -> framing.wrap(value.toByteArray()), reader.decoder());
  }

  /** Converts values like {@link Codec#json}, without validating them against the JSON Schema. */
  public <T> Codec<T> json(Subject subject, Class<T> type, String schema) {
    var body = new Schema("JSON", requireNonNull(schema, "the schema is null"), List.of());
    return json(subject, type, () -> identify(subject, body));
  }

  /** Like {@link #json(Subject, Class, String)}, with the subject's latest schema. */
  public <T> Codec<T> json(Subject subject, Class<T> type) {
    return json(subject, type, () -> http.request(subject.name(), "/versions/latest", null));
  }

  private static <T> Codec<T> json(Subject subject, Class<T> type, Supplier<JsonNode> find) {
    if (subject.mode() == Subject.Mode.READ_ONLY) {
      return jsonReader(type);
    }
    JsonNode own = find.get();
    if (!own.path("schemaType").asText().equals("JSON")) {
      throw Problem.INCOMPATIBLE.error(subject.name(), "the latest version is not a JSON Schema");
    }
    var framing = new Framing(own.path("id").asInt(), List.of());
    var encoder = Codec.json(type).encoder();
    return new Codec<>(value -> framing.wrap(encoder.apply(value)), jsonReader(type).decoder());
  }

  /** Reads framed JSON without a registry. */
  public static <T> Codec<T> jsonReader(Class<T> type) {
    var decoder = Codec.json(type).decoder();
    return new Codec<>(
        SchemaRegistry::refuseToWrite, data -> decoder.apply(Framing.unwrapJson(data)));
  }

  /**
   * Reads framed Protobuf without a registry. The message must have the same position in the
   * writer's file.
   */
  public static <T extends Message> Codec<T> protobufReader(T prototype) {
    return reader(prototype, Map.of());
  }

  /** Checks the position, because Protobuf would parse most other messages without an error. */
  private static <T extends Message> Codec<T> reader(
      T prototype, Map<Integer, List<Integer>> known) {
    Descriptor message = prototype.getDescriptorForType();
    var own = positionIn(message.getFile().toProto(), message);
    var decoder = Codec.protobuf(prototype).decoder();
    return new Codec<>(
        SchemaRegistry::refuseToWrite,
        data -> {
          var value = Framing.unwrapProtobuf(data);
          var written = value.framing();
          if (written.position().equals(known.getOrDefault(written.id(), own))) {
            return decoder.apply(value.payload());
          }
          String advice =
              "; if the message has moved in its file, make the codec again, with the registry";
          throw new IOException(
              "the value is message %s of schema %s, not %s%s"
                  .formatted(
                      written.position(),
                      written.id(),
                      message.getFullName(),
                      known.containsKey(written.id()) ? "" : advice));
        });
  }

  private static byte[] refuseToWrite(Object value) throws IOException {
    throw new IOException(
        "this codec only reads; to write, make one that registers or looks up its schema");
  }

  private record Reference(String name, String subject, int version) {}

  private record Schema(String schemaType, String schema, List<Reference> references) {}

  /** Returns the version that has the schema, after registering it if the mode allows that. */
  private JsonNode identify(Subject subject, Schema schema) {
    if (subject.mode() == Subject.Mode.REGISTER) {
      http.request(subject.name(), "/versions", schema);
    }
    JsonNode found = http.request(subject.name(), "", schema);
    if (found.path("id").asInt() <= 0) {
      throw Problem.REFUSED.error(subject.name(), "the response has no schema ID");
    }
    return found;
  }

  private JsonNode identifyFile(
      Subject subject, FileDescriptor file, Map<String, Reference> known) {
    var references = new ArrayList<Reference>();
    for (FileDescriptor imported : file.getDependencies()) {
      String path = imported.getName();
      if (path.matches(BUILT_IN)) {
        continue;
      }
      if (!known.containsKey(path)) {
        JsonNode found = identifyFile(new Subject(path, subject.mode()), imported, known);
        known.put(path, new Reference(path, path, found.path("version").asInt()));
      }
      references.add(known.get(path));
    }
    String descriptor = Base64.getEncoder().encodeToString(file.toProto().toByteArray());
    return identify(subject, new Schema("PROTOBUF", descriptor, references));
  }

  /** Returns the message's position in each schema of a subject, by ID. */
  private Map<Integer, List<Integer>> positions(String subject, Descriptor message) {
    var known = new HashMap<Integer, List<Integer>>();
    for (JsonNode number : getIfPresent(subject, "/versions?deleted=true")) {
      var version =
          getIfPresent(subject, "/versions/" + number.asInt() + "?deleted=true&format=serialized");
      boolean protobuf = version.path("schemaType").asText().equals("PROTOBUF");
      try {
        byte[] descriptor =
            Base64.getDecoder().decode(protobuf ? version.path("schema").asText() : "");
        known.put(
            version.path("id").asInt(),
            positionIn(FileDescriptorProto.parseFrom(descriptor), message));
      } catch (InvalidProtocolBufferException | IllegalArgumentException e) {
        throw Problem.REFUSED.error(subject, "the registry does not support format=serialized");
      }
    }
    return known;
  }

  /** A reader may start before the first writer, and a version may be deleted meanwhile. */
  private JsonNode getIfPresent(String subject, String path) {
    try {
      return http.request(subject, path, null);
    } catch (LogClusterException e) {
      if (e.name().equals(SCHEMA_NOT_FOUND)) {
        return MissingNode.getInstance();
      }
      throw e;
    }
  }

  /** Is empty if the file lacks the message. Ignores the package, which may change. */
  private static List<Integer> positionIn(FileDescriptorProto file, Descriptor message) {
    String scope = message.getFile().getPackage();
    String path = message.getFullName().substring(scope.isEmpty() ? 0 : scope.length() + 1);
    var position = new ArrayList<Integer>();
    List<DescriptorProto> messages = file.getMessageTypeList();
    for (String name : path.split("\\.")) {
      int index = messages.stream().map(DescriptorProto::getName).toList().indexOf(name);
      if (index < 0) {
        return List.of();
      }
      position.add(index);
      messages = messages.get(index).getNestedTypeList();
    }
    return position;
  }

  /** The options of a registry's client. Credentials require https, except on this machine. */
  public static final class Options {
    SSLContext tls;
    Supplier<String> authorization;
    Duration timeout = Duration.ofSeconds(30);

    private Options() {}

    /** Replaces the JVM's settings for https URLs. */
    public Options tls(SSLContext context) {
      tls = context;
      return this;
    }

    /** Trusts only the CA certificates in a PEM file. */
    public Options caFile(Path file) {
      try (var pem = Files.newInputStream(file)) {
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(pem)) {
          store.setCertificateEntry("ca" + store.size(), certificate);
        }
        var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        var context = SSLContext.getInstance("TLS");
        context.init(null, trust.getTrustManagers(), null);
        return tls(context);
      } catch (IOException | GeneralSecurityException e) {
        throw new IllegalArgumentException("cannot read CA certificates from " + file, e);
      }
    }

    /** Logs in as a user of the cluster. */
    public Options user(String name, String password) {
      requireNonNull(password, "the password is null");
      return user(name, () -> password);
    }

    /** Reads the password from the first line of a file, for each request. */
    public Options user(String name, Path passwordFile) {
      return user(name, () -> firstLine(passwordFile));
    }

    /** Asks for the password for each request. */
    public Options user(String name, Supplier<String> password) {
      var base64 = Base64.getEncoder();
      authorization =
          () -> "Basic " + base64.encodeToString((name + ":" + password.get()).getBytes(UTF_8));
      return this;
    }

    /** Uses bearer tokens instead. The provider is asked for each request. */
    public Options token(Supplier<String> provider) {
      authorization =
          () -> {
            String token = provider.get().strip();
            // The connection's own error would quote the token.
            if (!token.matches("[ -~]*")) {
              throw new IllegalArgumentException("the token is not printable ASCII");
            }
            return "Bearer " + token;
          };
      return this;
    }

    /** Sets how long a request is retried. The default is 30 seconds. */
    public Options timeout(Duration timeout) {
      this.timeout = timeout;
      return this;
    }

    private static String firstLine(Path file) {
      try {
        return Files.readString(file).replaceAll("(?s)^\uFEFF|\r?\n.*", "");
      } catch (IOException e) {
        throw new UncheckedIOException("cannot read the password file " + file, e);
      }
    }
  }
}
