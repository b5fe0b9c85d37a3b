"""`logcluster produce` and `logcluster consume`."""
