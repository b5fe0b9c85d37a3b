"""`logcluster doctor`: diagnoses connectivity, access and cluster health."""
