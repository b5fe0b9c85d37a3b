package logcluster.client;

import static java.util.Objects.requireNonNull;

/** A subject of a {@link SchemaRegistry}, and how a codec gets the ID that it writes. */
public record Subject(String name, Mode mode) {
  /** How a codec gets the ID that it writes. */
  public enum Mode {
    /** Adds the schema to the subject, unless it is there. */
    REGISTER,
    /** Requires that the schema is in the subject. */
    LOOK_UP,
    /** Makes a codec that cannot write. */
    READ_ONLY
  }

  /** Checks the name. */
  public Subject {
    requireNonNull(mode, "the mode is null");
    if (name.isEmpty()) {
      throw new IllegalArgumentException("the subject's name is empty");
    }
  }

  /** Returns the subject {@code TOPIC-value}, in the mode {@link Mode#REGISTER}. */
  public static Subject ofTopic(String topic) {
    return new Subject(requireNonNull(topic, "the topic is null") + "-value", Mode.REGISTER);
  }

  /** Returns this subject in the mode {@link Mode#LOOK_UP}. */
  public Subject lookUp() {
    return new Subject(name, Mode.LOOK_UP);
  }

  /** Returns this subject in the mode {@link Mode#READ_ONLY}. */
  public Subject readOnly() {
    return new Subject(name, Mode.READ_ONLY);
  }
}
