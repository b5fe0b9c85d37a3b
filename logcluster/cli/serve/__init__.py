"""`logcluster serve`: runs the nodes of one machine."""
