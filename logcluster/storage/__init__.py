"""Storage on disk: partition logs as segment files, and key-value state in RocksDB.

The package is synchronous and deals only in bytes and offsets. It may import `record`, `model` and the layers below it,
and uses no asyncio, clock or randomness. Start at `log` (one partition's log), then read `recovery` (what a restart may
truncate), `log_manager` (a directory of logs) and `filesystem` (the interface for all file access, which
`testing.simulated_disk` also implements). `kv_store` and `raft_store` hold the key-value state.
"""
