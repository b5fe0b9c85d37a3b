package logcluster.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.protobuf.ByteString;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.function.Consumer;
import java.util.function.Function;
import logcluster.v1.Header;
import logcluster.v1.OutgoingRecord;

/**
 * Carries a trace context in record headers, for example with OpenTelemetry.
 *
 * @param inject puts the calling thread's context into the headers
 * @param extract makes the context of the headers current on the calling thread
 */
public record Propagator(
    Consumer<Map<String, String>> inject, Function<Map<String, String>, Scope> extract) {
  /** Restores the thread's previous context. */
  public interface Scope extends AutoCloseable {
    @Override
    void close();
  }

  static final Propagator NONE = new Propagator(headers -> {}, headers -> () -> {});

  void addTo(OutgoingRecord.Builder record) {
    if (this == NONE
        || record.getHeadersList().stream().anyMatch(h -> h.getKey().equals("traceparent"))) {
      return;
    }
    var headers = new LinkedHashMap<String, String>();
    inject.accept(headers);
    headers.forEach((name, text) ->
        record.addHeaders(
            Header.newBuilder().setKey(name).setValue(ByteString.copyFrom(text, UTF_8))));
  }

  Scope enter(Message<?> message) {
    if (this == NONE) {
      return () -> {};
    }
    var headers = new HashMap<String, String>();
    for (var header : message.record().getHeadersList()) {
      if (header.hasValue()) {
        headers.put(header.getKey(), header.getValue().toStringUtf8());
      }
    }
    return extract.apply(headers);
  }
}
