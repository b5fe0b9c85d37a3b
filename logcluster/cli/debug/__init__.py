"""`logcluster debug`: bundles for bug reports."""
