package logcluster.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;

/** A header of a received record. Its value may be null. */
public record Header(String name, byte[] value) {
  /** Returns the value as UTF-8 text, or null. */
  public String text() {
    return value == null ? null : new String(value, UTF_8);
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof Header that
        && name.equals(that.name)
        && Arrays.equals(value, that.value);
  }

  @Override
  public int hashCode() {
    return 31 * name.hashCode() + Arrays.hashCode(value);
  }

  @Override
  public String toString() {
    return name + "=" + text();
  }
}
