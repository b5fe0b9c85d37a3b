package logcluster.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import io.grpc.Deadline;
import java.io.IOException;
import java.io.InputStream;
import java.net.HttpURLConnection;
import java.net.MalformedURLException;
import java.net.Proxy;
import java.net.URI;
import java.net.URL;
import java.net.URLEncoder;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.net.ssl.HttpsURLConnection;
import javax.net.ssl.SSLContext;
import logcluster.v1.ErrorDetail;

/**
 * Requests to a schema registry: several addresses, credentials, retries and errors. It does not
 * use {@code HttpClient}, which refuses host names such as {@code schema_registry}.
 */
final class RegistryHttp {
  private static final int MAX_RESPONSE_BYTES = 32 << 20;
  private static final int MAX_REASON_LENGTH = 4_000;
  private static final String MEDIA_TYPE = "application/vnd.schemaregistry.v1+json";
  private static final ObjectMapper JSON = new ObjectMapper();

  /** The errors of the registry's client. */
  enum Problem {
    UNAVAILABLE(SchemaRegistry.UNAVAILABLE, 1080, "Check the registry's URL and the TLS settings."),
    NOT_FOUND(
        SchemaRegistry.SCHEMA_NOT_FOUND, 1082, "Register it with `logcluster schema register`."),
    INCOMPATIBLE(
        SchemaRegistry.INCOMPATIBLE_SCHEMA,
        1083,
        "Keep the types of existing fields, and make new ones optional."),
    DENIED(SchemaRegistry.ACCESS_DENIED, 1084, "Check the login and the user's ACLs."),
    REFUSED(SchemaRegistry.REFUSED, 1085, "");

    private final ErrorDetail template;

    Problem(String name, int code, String hint) {
      template = ErrorDetail.newBuilder().setName(name).setCode(code).setHint(hint).build();
    }

    LogClusterException error(String subject, String reason) {
      var detail = template.toBuilder().setMessage("subject " + subject + ": " + reason);
      detail.setRetriable(this == UNAVAILABLE).setDefinite(this != UNAVAILABLE);
      return new LogClusterException(detail.build(), null);
    }
  }

  private final List<String> urls;
  private final SSLContext tls;
  private final Supplier<String> authorization;
  private final long timeoutMs;

  /** The index of the URL that answered last. */
  private volatile int preferred;

  RegistryHttp(String urls, SchemaRegistry.Options options) {
    tls = options.tls;
    authorization = options.authorization;
    timeoutMs = options.timeout.toMillis();
    this.urls = Stream.of(urls.split(",", -1)).map(url -> checked(url.strip())).toList();
  }

  private String checked(String text) {
    if (text.contains("@")) {
      throw new IllegalArgumentException("the registry's URL must not contain credentials");
    }
    String expected = "expected a registry URL such as http://127.0.0.1:7077, not '" + text + "'";
    if (!text.matches("https?://[^/?#\\s][^?#\\s]*")) {
      throw new IllegalArgumentException(expected);
    }
    URL url;
    try {
      url = URI.create(text).toURL();
    } catch (MalformedURLException e) {
      throw new IllegalArgumentException(expected, e);
    }
    boolean loopback = url.getHost().matches("localhost|127(\\.\\d+){3}|\\[::1]");
    if (authorization != null && url.getProtocol().equals("http") && !loopback) {
      throw new IllegalArgumentException(
          "credentials for " + text + " require https, except on a loopback address");
    }
    return text.replaceAll("/+$", "");
  }

  /** Sends a POST if there is a body, and otherwise a GET. */
  JsonNode request(String subject, String path, Object body) {
    var deadline = Deadline.after(timeoutMs, TimeUnit.MILLISECONDS);
    var reasons = new LinkedHashMap<String, String>();
    for (int attempt = 0, first = preferred; attempt == 0 || !deadline.isExpired(); attempt++) {
      int index = (first + attempt) % urls.size();
      String url = urls.get(index);
      // An address that never responds must leave time for the others.
      var limit = deadline.minimum(Deadline.after(timeoutMs / urls.size(), TimeUnit.MILLISECONDS));
      try {
        JsonNode result = exchange(url, subject, path, body, limit);
        preferred = index;
        return result;
      } catch (IOException e) {
        reasons.merge(url, url + ": " + e, (old, now) -> deadline.isExpired() ? old : now);
      }
      pause(Math.min(50L << Math.min(attempt / urls.size(), 5), 1_000), deadline);
    }
    throw Problem.UNAVAILABLE.error(
        subject, "the schema registry is unavailable: " + String.join("; ", reasons.values()));
  }

  private static void pause(long minMs, Deadline deadline) {
    try {
      Thread.sleep(
          Math.min(ThreadLocalRandom.current().nextLong(minMs, 2 * minMs), remainingMs(deadline)));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new CancellationException("interrupted while waiting for the schema registry");
    }
  }

  /** At least 1, because 0 means "no limit" to a connection. */
  private static int remainingMs(Deadline deadline) {
    return Math.clamp(deadline.timeRemaining(TimeUnit.MILLISECONDS) + 1, 1, Integer.MAX_VALUE);
  }

  /** Throws an {@code IOException} if another attempt may succeed. */
  private JsonNode exchange(String url, String subject, String path, Object body, Deadline limit)
      throws IOException {
    String target =
        url + "/subjects/" + URLEncoder.encode(subject, UTF_8).replace("+", "%20") + path;
    var connection = (HttpURLConnection) URI.create(target).toURL().openConnection(Proxy.NO_PROXY);
    try {
      if (tls != null && connection instanceof HttpsURLConnection secure) {
        secure.setSSLSocketFactory(tls.getSocketFactory());
      }
      connection.setInstanceFollowRedirects(false);
      connection.setConnectTimeout(remainingMs(limit));
      connection.setReadTimeout(remainingMs(limit));
      connection.setRequestProperty("Accept", MEDIA_TYPE);
      connection.setRequestProperty("Connection", "close");
      if (authorization != null) {
        connection.setRequestProperty("Authorization", authorization.get());
      }
      if (body != null) {
        connection.setRequestProperty("Content-Type", MEDIA_TYPE);
        connection.setDoOutput(true);
        JSON.writeValue(connection.getOutputStream(), body);
      }
      int status = connection.getResponseCode();
      if (status / 100 == 2) {
        return read(connection.getInputStream());
      }
      throw refusal(status, connection.getErrorStream(), subject, url);
    } finally {
      connection.disconnect();
    }
  }

  private static JsonNode read(InputStream response) throws IOException {
    byte[] bytes = response == null ? new byte[0] : response.readNBytes(MAX_RESPONSE_BYTES + 1);
    if (bytes.length > MAX_RESPONSE_BYTES) {
      throw new IOException("the response is larger than 32 MiB");
    }
    return JSON.readTree(bytes);
  }

  private static LogClusterException refusal(
      int status, InputStream response, String subject, String url) throws IOException {
    JsonNode problem;
    try {
      problem = read(response);
    } catch (IOException e) {
      problem = JSON.missingNode(); // A proxy's page says no more than its status.
    }
    String reason = problem.path("message").asText("HTTP status " + status);
    reason = reason.substring(0, Math.min(reason.length(), MAX_REASON_LENGTH));
    if (status >= 500 || status == 408 || status == 429) {
      throw new IOException(reason);
    }
    // A bare 404 comes from a proxy or a wrong path, and says nothing about the schema.
    if (problem.path("error_code").asInt() / 100 == 404) {
      return Problem.NOT_FOUND.error(subject, reason);
    }
    return switch (status) {
      case 401, 403 -> Problem.DENIED.error(subject, reason);
      case 409 -> Problem.INCOMPATIBLE.error(subject, reason);
      default -> Problem.REFUSED.error(subject, url + ": " + reason);
    };
  }
}
