"""`logcluster bench`: benchmarks of a cluster."""
