package logcluster.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNull;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Deadline;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Base64;
import java.util.concurrent.Callable;
import java.util.function.Supplier;

/** The authorization header of one client's calls. */
final class Credentials {
  private static final int PROBE_SECONDS = 2;

  private record Cached(String header, Deadline until) {}

  private final Callable<String> source;
  private final boolean mayChange;
  private final boolean isPassword;
  private final int cacheSeconds;
  private volatile Cached cached;
  private volatile boolean wasAccepted;

  /** A password that the broker has refused. Changed under the monitor. */
  private volatile String refused;

  private Deadline nextProbe;

  private Credentials(
      Callable<String> source, boolean mayChange, boolean isPassword, int cacheSeconds) {
    this.source = source;
    this.mayChange = mayChange;
    this.isPassword = isPassword;
    this.cacheSeconds = cacheSeconds;
  }

  static Credentials none() {
    return new Credentials(() -> null, false, false, 0);
  }

  static Credentials password(String user, String password) {
    String header = basic(user, password);
    return new Credentials(() -> header, false, true, 0);
  }

  static Credentials password(String user, Supplier<String> provider) {
    return new Credentials(() -> basic(user, provider.get()), true, true, 0);
  }

  static Credentials password(String user, Path file) {
    return new Credentials(() -> basic(user, firstLine(file)), true, true, 1);
  }

  static Credentials token(Supplier<String> provider) {
    return new Credentials(() -> "Bearer " + provider.get().strip(), true, false, 0);
  }

  /** Returns the header for a call, or null if there is none. */
  String header() {
    String header = read();
    if (header != null && header.equals(refused) && !mayProbe()) {
      throw Failure.NO_CREDENTIALS.error("the password was refused", null).retriableAfter(250);
    }
    return header;
  }

  void accepted(String header) {
    wasAccepted = true;
    if (header != null && header.equals(refused)) {
      refused = null;
    }
  }

  /** Returns whether a later call may succeed, because the source can have something newer. */
  synchronized boolean refused(String header) {
    cached = null;
    if (mayChange && wasAccepted && isPassword) {
      refused = header;
      nextProbe = Deadline.after(PROBE_SECONDS, SECONDS);
    }
    return mayChange && wasAccepted;
  }

  /** One call at a time tries a refused password, or the broker would suspect guessing. */
  private synchronized boolean mayProbe() {
    if (!nextProbe.isExpired()) {
      return false;
    }
    nextProbe = Deadline.after(PROBE_SECONDS, SECONDS);
    return true;
  }

  private String read() {
    var known = cached;
    if (known != null && !known.until.isExpired()) {
      return known.header;
    }
    try {
      String header = source.call();
      cached = cacheSeconds == 0 ? null : new Cached(header, Deadline.after(cacheSeconds, SECONDS));
      return header;
    } catch (Exception e) {
      String what = isPassword ? "password" : "token";
      throw Failure.NO_CREDENTIALS.error("cannot get the " + what + ": " + e, e);
    }
  }

  private static String basic(String user, String password) {
    byte[] pair = (user + ":" + requireNonNull(password, "the password is null")).getBytes(UTF_8);
    return "Basic " + Base64.getEncoder().encodeToString(pair);
  }

  private static String firstLine(Path file) throws IOException {
    try (var reader = Files.newBufferedReader(file)) {
      String line = reader.readLine();
      if (line == null || line.isEmpty()) {
        throw new IOException(file + " is empty");
      }
      return line;
    }
  }
}
