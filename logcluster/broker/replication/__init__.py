"""Hosted replicas: their logs, roles, replication streams and periodic maintenance.

`core.replication` makes the decisions, and this package carries them out. A write with `acks=all` takes these steps:

1. `leadership` appends the batch to the leader's log, and the request waits in `commit_waiters`.
2. On the leader, `feed` sends the batch. On each follower, `stream` receives it, and `following` appends it.
3. `flusher` syncs it on every replica. With `flush.mode=async`, nothing waits for this step.
4. The followers report their offsets. When the whole ISR has the batch, the high watermark passes it, and `leadership`
acknowledges the write.

After an election, `role_changes` makes each replica the leader or a follower. The leader truncates nothing,
unless its log contradicts the object store of a tiered topic. Each follower subscribes to it, and truncates the records
that the leader lacks (`core.replication.follower`).
"""
