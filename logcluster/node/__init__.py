"""A node: one process of a cluster, with the broker role, the controller role, or both. Start with `node.py`."""
