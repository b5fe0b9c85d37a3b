"""`logcluster sim`: runs the deterministic simulator."""
