"""A queue whose workers die, ask again and come too late, and whose leaders die, keeps P7.

Workers settle what they hold, what they held and what they never had. Writes succeed, are refused, or are followed by
a new leader, which has what was stored: with the last write or without it. Limits may be so small that records are
kept one by one, and that gaps do not fit into the window.

Always: a record is in one worker's hands at most; nobody gets one that was accepted when that is stored; with an
order by key, everything before it with its key is stored as finished; its counts never go down. Left alone, each
record ends exactly one way: accepted, once in the dead letters, routed at least once, or
purged. With plain redelivery, counts may go down at a new leader, and records leave in the order of their offsets.
"""

from dataclasses import replace
from unittest.mock import patch

from hypothesis import settings, strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from logcluster.core.queues import backlog, read_ahead
from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.ids import TopicId
from logcluster.model.queues import DeadLetterBatch, QueuePolicy, StoredQueue

SESSIONS = ("a", "b", "c")
POLICY = QueuePolicy(
    failure_count_limit=3,
    retry_delays_ms=(0, 50),
    errors={"Bad": "reject", "Busy": 500},
    lock_duration_ms=300,
    in_flight_count_max=6,
)
KEYS = st.lists(st.one_of(st.none(), st.sampled_from((1, 2, 3))), min_size=1, max_size=8)


class QueueMachine(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.patches = []
        self.records = {}
        """Keys, by offset."""
        self.end_offset = 0
        self.now_ms, self.wall_ms = 0, 1_000_000
        self.stored = StoredQueue()
        self.change = None
        self.hands = {}
        """By offset: who has it, which delivery, and until when."""
        self.held_before = {}
        """The same, at the last leader."""
        self.said = []
        """Offsets that were accepted or got an answer that they are, with the change that must be written for it."""
        self.accepted = set()
        self.counts = {}
        self.dead_letters = {}
        """What was sent, by sequence."""
        self.routing = None
        """The records for the router, with the change that must be written first."""
        self.routed = set()
        self.purged = set()
        """Whether stored or not."""

    def teardown(self):
        try:
            if self.records:
                self.drain()
        finally:
            for each in self.patches:
                each.stop()

    @initialize(
        order=st.sampled_from(["key", "key", "none"]),
        is_tight=st.booleans(),
        redelivery=st.sampled_from(["backoff", "plain"]),
        action=st.sampled_from(["dead-letter", "route"]),
    )
    def begin(self, order, is_tight, redelivery, action):
        self.policy = replace(POLICY, redelivery=redelivery, end_action=action, expired_action=action)
        self.order = order
        if is_tight:
            self.patches = [
                patch.object(read_ahead, "OPEN_COUNT_MIN", 8),
                patch.object(read_ahead, "KEPT_COUNT_MAX", 12),
                patch.object(read_ahead, "LENGTH_FACTOR", 2),
                patch.object(backlog, "WINDOW_LENGTH_MAX", 60),
                patch.object(read_ahead, "WINDOW_LENGTH_MAX", 60),
            ]
        for each in self.patches:
            each.start()
        self.load()

    def load(self):
        self.change = self.routing = None
        self.said = []
        if self.policy.redelivery == "plain":
            self.counts = {}
        self.held_before, self.hands = self.hands, {}
        self.queue = QueuePartitionState(
            self.stored,
            policy=self.policy,
            order=self.order,
            start_offset=0,
            end_offset=self.end_offset,
            random=lambda: 0.5,
            now_ms=self.now_ms,
        )
        for session in SESSIONS:
            self.queue.open_session(session)

    # The log.

    @rule(keys=KEYS, gap=st.sampled_from([0, 0, 0, 1, 5, 100]))
    def append(self, keys, gap):
        if len(self.records) > 60:
            return
        for key in keys:
            self.records[self.end_offset] = key
            self.end_offset += 1
        self.end_offset += gap
        self.queue.end_offset = self.end_offset

    @rule(length=st.integers(1, 12))
    def read(self, length):
        """By batches, of which the queue takes what it does not know."""
        begin = self.queue.read_offset
        if begin >= self.end_offset or not self.queue.room():
            return
        end = min(begin + length, self.end_offset)
        if not any(begin <= offset < end for offset in self.records):
            end = min([offset for offset in self.records if offset >= end], default=self.end_offset)
        offsets = [offset for offset in self.records if begin - 2 <= offset < end]
        expiries = [(offset, 1_003_000 + 100 * offset) for offset in offsets if offset % 9 == 4]
        self.queue.add(offsets, [self.records[offset] for offset in offsets], next_offset=end, expiries=expiries)

    # Workers.

    @rule(session=st.sampled_from(SESSIONS), count=st.integers(1, 5), is_stored=st.booleans())
    def work(self, session, count, is_stored):
        """What happens all the time."""
        if is_stored:
            self.store()
        self.read(12)
        self.acquire(session, count)

    @rule(session=st.sampled_from(SESSIONS), count=st.integers(1, 5))
    def acquire(self, session, count):
        acquired = self.queue.acquire(session, count, self.now_ms, self.wall_ms)
        self.expire_hands()
        assert len(acquired.offsets) <= count
        assert acquired.offsets == sorted(set(acquired.offsets))
        alike = iter(acquired.deliveries)
        delivery = None
        for offset in acquired.offsets:
            if delivery is None or offset > delivery.last_offset:
                delivery = next(alike)
            assert delivery.first_offset <= offset <= delivery.last_offset
            self.deliver(session, offset, delivery)
        assert next(alike, None) is None
        if (self.policy.redelivery, self.order) == ("plain", "none") and acquired.offsets:
            overtaken = [one for one in self.queue.unfinished(0, 1_000) if one < acquired.offsets[-1]]
            assert all(self.queue.describe_record(one).state != "available" for one in overtaken), "overtaken"
        assert len(self.hands) <= POLICY.in_flight_count_max

    def deliver(self, session, offset, delivery):
        assert offset in self.records
        assert offset not in self.hands, "in two hands"
        assert offset not in self.accepted, "delivered after it was accepted"
        assert offset not in self.routed, "delivered after it was routed"
        if self.order == "key" and self.records[offset] is not None:
            for earlier, key in self.records.items():
                assert earlier >= offset or key != self.records[offset] or self.is_stored_finished(earlier), "order"
        delivery_count, failure_count = self.counts.get(offset, (0, 0))
        assert delivery.delivery_count >= delivery_count
        assert delivery.failure_count >= failure_count
        assert delivery.failure_count < POLICY.failure_count_limit
        self.counts[offset] = (delivery.delivery_count, delivery.failure_count)
        self.hands[offset] = (session, delivery.delivery_count, self.now_ms + POLICY.lock_duration_ms)

    def is_stored_finished(self, offset):
        progress = self.stored.progress
        finished = progress.finished.ranges(progress.start_offset)
        is_passed = offset < progress.start_offset or any(first <= offset <= last for first, last in finished)
        return is_passed and all(record.offset != offset for record in self.stored.records)

    def expire_hands(self):
        self.hands = {offset: held for offset, held in self.hands.items() if held[2] > self.now_ms}

    @rule(
        session=st.sampled_from(SESSIONS),
        kind=st.sampled_from(["accept", "accept", "accept", "release", "reject", "renew"]),
        is_returned=st.booleans(),
        delay_ms=st.sampled_from([None, None, 0, 70]),
        error=st.sampled_from(["", "", "Busy", "Bad"]),
        part=st.integers(1, 4),
    )
    def settle_held(self, session, kind, is_returned, delay_ms, error, part):
        """What a worker has, or some of it."""
        held = [offset for offset, (holder, *_) in self.hands.items() if holder == session][::part]
        for offset in held:
            count = self.hands[offset][1]
            settlement = Settlement([offset], count, kind, is_returned, delay_ms, error)
            # A lock that has run out and was not looked at is still one.
            assert not self.queue.settle(session, settlement, self.now_ms, self.wall_ms)
            if kind == "renew":
                self.hands[offset] = (session, count, self.now_ms + POLICY.lock_duration_ms)
                continue
            del self.hands[offset]
            if kind == "accept":
                self.said.append((self.queue.pending_change, offset))

    @rule(
        session=st.sampled_from((*SESSIONS, "stranger")),
        kind=st.sampled_from(["accept", "release", "reject", "renew"]),
        back=st.integers(0, 25),
        length=st.integers(1, 3),
        count=st.sampled_from([1, 1, 1, 2, 2, 3, 4]),
    )
    def settle_anything(self, session, kind, back, length, count):
        """What a worker had once, or never."""
        first = max(0, self.queue.read_offset + 3 - back)
        offsets = range(first, first + length)
        settlement = Settlement(offsets, count, kind)
        refused = self.queue.settle(session, settlement, self.now_ms, self.wall_ms)
        refused = {offset for first, last, _ in refused for offset in range(first, last + 1)}
        for offset in offsets:
            holder = self.hands.get(offset)
            if offset in refused:
                assert holder is None or holder[:2] != (session, count)
                assert offset not in self.accepted or kind != "accept"
                continue
            assert holder is None or holder[:2] == (session, count), "somebody else has it"
            if kind == "renew":
                assert offset in self.records or offset >= self.queue.read_offset
                self.hands[offset] = (session, count, self.now_ms + POLICY.lock_duration_ms)
                self.counts[offset] = (count, self.counts.get(offset, (0, 0))[1])
                continue
            self.hands.pop(offset, None)
            if kind == "accept":
                assert offset < self.end_offset
                self.said.append((self.queue.pending_change, offset))

    @rule(session=st.sampled_from(SESSIONS), is_lost=st.booleans())
    def end_session(self, session, is_lost):
        if not is_lost:
            self.queue.keep_only(session, (), self.now_ms, self.wall_ms)
        self.queue.end_session(session, self.now_ms, self.wall_ms)
        self.queue.open_session(session)
        self.hands = {offset: held for offset, held in self.hands.items() if held[0] != session}

    @rule(time_ms=st.sampled_from([1, 60, 250, 300, 1_000]))
    def wait(self, time_ms):
        self.now_ms += time_ms
        self.wall_ms += time_ms
        self.queue.expire(self.now_ms, self.wall_ms)
        self.expire_hands()
        deadline_ms = self.queue.next_deadline_ms(self.now_ms, self.wall_ms)
        assert deadline_ms is None or deadline_ms > self.now_ms, "a timer that never sleeps"

    # Writes, and leaders.

    @precondition(lambda self: self.change is None)
    @rule()
    def take_change(self):
        self.change = self.queue.take_change()
        self.change_number = self.queue.pending_change

    @precondition(lambda self: self.change is not None)
    @rule()
    def written(self):
        self.keep()
        self.change = None
        self.queue.on_written()
        assert self.queue.written_change == self.change_number

    @precondition(lambda self: self.change is not None)
    @rule()
    def not_written(self):
        self.change = None
        self.queue.on_not_written()

    def keep(self):
        records = {record.offset: record for record in self.stored.records}
        records.update((record.offset, record) for record in self.change.records)
        for offset in self.change.removed_offsets:
            records.pop(offset, None)
        progress = self.change.progress
        assert self.stored.progress is None or progress.start_offset >= self.stored.progress.start_offset
        self.stored = StoredQueue(version=self.stored.version + 1, progress=progress, records=tuple(records.values()))
        self.accepted |= {offset for change, offset in self.said if change <= self.change_number}
        self.said = [(change, offset) for change, offset in self.said if change > self.change_number]

    @rule()
    def store(self):
        """Writes that go well."""
        for _ in range(2):
            if self.change is not None:
                self.written()
            self.take_change()
        if self.change is not None:
            self.written()

    @rule(is_kept=st.booleans(), claims=st.sampled_from([True, True, False]))
    def crash(self, is_kept, claims):
        """The write that was on its way came through, or not; nobody knows."""
        if is_kept and self.change is not None:
            self.keep()
        self.load()
        if claims:
            self.claim()

    def claim(self):
        """Workers come back with what they hold."""
        for offset, (session, count, _) in self.held_before.items():
            self.queue.claim(session, offset, offset, count, self.now_ms)

    # Dead letters.

    @rule()
    def archive(self):
        batch = self.queue.letters.batch
        if batch is None or not batch.offsets:
            waiting = [state.offset for state in self.queue.letters.waiting(3)]
            if waiting:
                sequence = 0 if batch is None else batch.base_sequence
                self.queue.letters.begin(
                    DeadLetterBatch(
                        producer_id=1,
                        producer_epoch=0,
                        base_sequence=sequence,
                        topic="dlq",
                        topic_id=TopicId(b"d" * 16),
                        partition=0,
                        offsets=tuple(waiting),
                    )
                )
        elif self.stored.progress is not None and self.stored.progress.dead_letters == batch:
            known = self.dead_letters.setdefault(batch.base_sequence, batch.offsets)
            assert known == batch.offsets, "another batch with the same sequence"
            self.queue.letters.finish()

    @rule()
    def route(self):
        """In two steps, because the ends are stored first."""
        ended = self.queue.ended
        if self.routing is None:
            self.routing = (self.queue.pending_change, ended.to_route(3))
        elif self.routing[0] <= self.queue.written_change:
            self.routed.update(self.routing[1])
            ended.finish_routing(self.routing[1])
            self.routing = None

    # Operators.

    def waiting(self):
        """The records that are unfinished, and neither held nor on their way to the dead letters."""
        queue = self.queue
        described = {offset: queue.describe_record(offset) for offset in self.records if not queue.is_finished(offset)}
        return [offset for offset, one in described.items() if one is None or one.state in ("available", "delayed")]

    @rule()
    def purge(self):
        queue, waiting = self.queue, self.waiting()
        if not queue.waiting.can_purge:
            return
        before = queue.waiting.counts(self.end_offset)
        assert queue.waiting.purge(self.end_offset) == before.ready
        assert queue.waiting.counts(self.end_offset).in_flight == before.in_flight
        assert not any(queue.is_finished(offset) for offset in self.hands), "purged in a worker's hands"
        spared = [offset for offset in waiting if not queue.is_finished(offset)]
        assert all(queue.describe_record(offset).state == "in_flight" for offset in spared), "survived a purge"
        assert queue.waiting.counts(self.end_offset).ready == 0
        self.purged.update(offset for offset in waiting if offset not in spared)

    @rule(count=st.integers(1, 3))
    def overflow(self, count):
        expected = [offset for offset in self.waiting() if offset < self.queue.read_offset]
        assert self.queue.waiting.end_oldest(count, "overflow") == expected[:count]

    # What always holds.

    @invariant()
    def counts_what_waits(self):
        read = [offset for offset in self.waiting() if self.queue.describe_record(offset) is not None]
        assert self.queue.waiting.read_count == len(read)

    @invariant()
    def is_sound(self):
        self.queue.check()

    def drain(self):
        """Workers that do their work, and nothing that goes wrong."""
        self.crash(is_kept=True, claims=False)
        for _ in range(400):
            self.wait(1_000)
            while self.queue.room() and self.queue.read_offset < self.end_offset:
                self.read(10)
            for session in SESSIONS:
                self.acquire(session, 5)
                self.settle_held(session, "accept", False, None, "", 1)
            self.archive()
            self.route()
            self.take_change()
            if self.change is not None:
                self.written()
            if self.queue.describe().depth == 0:
                break
        assert self.queue.describe().depth == 0, "a record does not end"
        dead = [offset for offsets in self.dead_letters.values() for offset in offsets]
        assert len(dead) == len(set(dead)), "twice in the dead letters"
        assert self.accepted.isdisjoint(dead), "accepted, and in the dead letters"
        assert not self.stored.records
        lost = self.records.keys() - self.accepted - set(dead) - self.routed - self.purged
        assert not lost, "a record ended in no way"


TestQueueMachine = QueueMachine.TestCase
TestQueueMachine.settings = settings(stateful_step_count=60, deadline=None)
