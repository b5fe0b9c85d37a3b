"""The Raft consensus of the metadata quorum. Pure: it has no clock, I/O or randomness of its own.

It follows Ongaro, "In Search of an Understandable Consensus Algorithm", and his dissertation. Start reading at
`node` (the entry point and the contract with the driver), then `roles` (the legal transitions), `state` (the owner
of all state), `bootstrap` (before the first election), `election`, `following`, `leading` and `membership`.
`inputs`, `effects` and `messages` define its types. It may import only `model`.
"""
