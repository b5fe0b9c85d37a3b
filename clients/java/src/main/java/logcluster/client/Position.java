package logcluster.client;

/** Where a record is stored. The offset of a delayed record is -1. */
public record Position(int partition, long offset) {}
