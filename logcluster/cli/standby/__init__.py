"""`logcluster standby`."""
