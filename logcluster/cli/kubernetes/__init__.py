"""`logcluster kubernetes`: the commands that the Helm chart and the manifests run in pods."""
