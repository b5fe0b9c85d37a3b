"""Runs one voter of the metadata quorum: `driver` performs the effects of `core.raft`, `peer` calls the others."""
