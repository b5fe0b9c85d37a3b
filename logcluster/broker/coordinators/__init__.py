"""The coordinator runtime: shards on the partitions of internal topics, which drive pure state machines.

See docs/protocol/coordinators.md. `runtime` routes requests, `shard` is one partition, and `shard_leader` serves it
while this broker leads it. `request_batch` appends the decisions of one turn of the event loop. All kinds of
coordinator share `store`, and `standby` keeps one shard's part of it up to date. Code for a single kind has its own
package, such as `groups`.
"""
