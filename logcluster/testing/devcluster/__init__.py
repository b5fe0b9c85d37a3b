"""Plans, starts, signals, monitors and stops local clusters of real broker processes.

`logcluster dev` uses it for clusters that outlive the command, and `logcluster.testing.Cluster` for clusters that stop
with the test. It may import `client` and `runtime`, but never `broker`, `storage` or `node`, because brokers run in
their own processes. Start reading at `cluster.py`. `applications.py` runs the console next to them.
"""
