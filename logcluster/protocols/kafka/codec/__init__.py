"""Encodes Kafka's protocol. `produce` and `fetch` carry records and are hand-written; a library does the rest."""
