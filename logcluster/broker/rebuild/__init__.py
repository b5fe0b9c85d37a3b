"""Inspects the disks of stopped nodes, and writes the first state of a rebuilt quorum (docs/adr/0042)."""
