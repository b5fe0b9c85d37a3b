"""A queue in one partition with a log, a store, and clocks that stand still until they are told."""

from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.queues import QueuePolicy, StoredQueue


class Bench:
    def __init__(self, keys, *, order="key", sessions=("s",), expiries=(), writes=True, **policy):
        self.keys = keys
        self.order = order
        self.policy = QueuePolicy(**{"retry_jitter": 0.0, **policy})
        self.expiries = expiries
        self.now_ms = 1_000
        self.wall_ms = 1_000_000
        self.stored = StoredQueue()
        self.chance = 0.0
        self.load(*sessions, writes=writes)

    @property
    def finished(self):
        """Stored ranges above the start offset."""
        return self.stored.progress.finished.ranges(self.stored.progress.start_offset)

    def load(self, *sessions, writes=True):
        """Another leader takes over."""
        self.queue = QueuePartitionState(
            self.stored,
            policy=self.policy,
            order=self.order,
            start_offset=0,
            end_offset=len(self.keys),
            random=lambda: self.chance,
            now_ms=self.now_ms,
        )
        for session in sessions:
            self.queue.open_session(session)
        if writes:
            self.write()

    def read(self, end=None):
        begin, end = self.queue.read_offset, len(self.keys) if end is None else end
        self.queue.add(range(begin, end), self.keys[begin:end], next_offset=end, expiries=self.expiries)
        self.queue.check()

    def write(self):
        """Store everything that is to be stored."""
        while (change := self.queue.take_change()) is not None:
            self.keep(change)
            self.queue.on_written()
        self.queue.check()

    def keep(self, change):
        records = {record.offset: record for record in self.stored.records}
        records.update((record.offset, record) for record in change.records)
        for offset in change.removed_offsets:
            del records[offset]
        self.stored = StoredQueue(
            version=self.stored.version + 1, progress=change.progress, records=tuple(records.values())
        )

    def wait(self, time_ms):
        self.now_ms += time_ms
        self.wall_ms += time_ms
        self.queue.expire(self.now_ms, self.wall_ms)
        self.write()

    def acquire(self, session="s", count=100):
        acquired = self.queue.acquire(session, count, self.now_ms, self.wall_ms)
        self.queue.check()
        return acquired.offsets

    def deliveries(self, session="s", count=100):
        return [tuple(each) for each in self.queue.acquire(session, count, self.now_ms, self.wall_ms).deliveries]

    def settle(self, kind, offsets, session="s", count=1, *, writes=True, **how):
        """Returns the offsets that were refused."""
        settlement = Settlement(offsets, count, kind, **how)
        refused = self.queue.settle(session, settlement, self.now_ms, self.wall_ms)
        self.queue.check()
        if writes:
            self.write()
        return [offset for first, last, _ in refused for offset in range(first, last + 1)]

    def accept_in(self, transaction, offsets, session="s", count=1, *, writes=True):
        """Returns why records were refused."""
        refused = self.queue.transactions.accept(session, Settlement(offsets, count, "accept"), transaction)
        self.queue.check()
        if writes:
            self.write()
        return [refusal.reason for refusal in refused]

    def end(self, transaction, outcome, *, writes=True):
        self.queue.end_transaction(transaction, outcome, self.now_ms, self.wall_ms)
        self.queue.check()
        if writes:
            self.write()

    def state(self, offset):
        found = self.queue.describe_record(offset)
        return None if found is None else found.state
