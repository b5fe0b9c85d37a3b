package logcluster.client;

/**
 * Where a record is stored.
 *
 * @param offset -1 for a delayed record
 * @param isDuplicate whether its message ID was stored before, at this offset
 */
public record Position(int partition, long offset, boolean isDuplicate) {
  /** The position of a record that is not a duplicate. */
  public Position(int partition, long offset) {
    this(partition, offset, false);
  }
}
