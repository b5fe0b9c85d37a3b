"""What `logcluster kubernetes` decides, and its access to the Kubernetes API.

`pod_settings` and `shrink` are pure. `api` sends the requests, and `claim` prepares a volume for reuse. Nothing here
imports the client at run time, because `kubernetes init` delays every start of a pod.
"""
