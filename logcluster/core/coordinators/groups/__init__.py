"""Consumer groups: partition assignments and committed offsets. See docs/protocol/groups.md and KIP-848."""
