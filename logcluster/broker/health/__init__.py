"""Watches the disk and the links of a node, and exchanges the findings with the other nodes."""
