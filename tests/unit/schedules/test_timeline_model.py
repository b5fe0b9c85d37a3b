"""A timeline against a plain model of it, with a state store that lags: whatever the order of events, both agree."""

from __future__ import annotations

import random

import pytest

from logcluster.core.coordinators.schedules import coordinator as module
from logcluster.core.coordinators.schedules.coordinator import BatchLimits, Look, ScheduleCoordinator, Terms
from logcluster.core.coordinators.schedules.records import LAST_KEY, Counts, schedule_key
from logcluster.model.invariants import InvariantViolation
from logcluster.wire.schedule_records import ScheduleRecordCodec, read_end

NAME = "00" * 16 + "-0"
CODEC = ScheduleRecordCodec()
SCHEDULED, ENDED = CODEC.scheduled_prefix(NAME), CODEC.end_prefix(NAME)


class Play:
    """The log, a store that has come some way, the entity, and what is true."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.coordinator = ScheduleCoordinator()
        self.log = []
        self.stored = {}
        self.stored_to = 0
        self.now_ms = 1_000
        self.pending, self.delivered, self.cancelled, self.forgotten = set(), [], set(), set()
        self.keys = []
        self.looks, self.pages = [], []
        self.next_producer_id = 0
        self.terms = Terms(0, BatchLimits(10_000, lambda _: True), 0)
        self.load()

    # The runtime and the store.

    def load(self):
        """Another leader, whose store has everything."""
        self.advance(len(self.log))
        self.entity = self.coordinator.new_entity(NAME)
        prefix = CODEC.loaded_prefix(NAME)
        for key, value in sorted(self.stored.items()):
            if key.startswith(prefix):
                self.entity.replay(CODEC.decode(key, value))
        self.entity.on_loaded(0)
        self.looks, self.pages = [], []

    def advance(self, end):
        for key, value in self.log[self.stored_to : end]:
            if value is None:
                self.stored.pop(key, None)
            else:
                self.stored[key] = value
        self.stored_to = max(self.stored_to, end)

    def accept(self, result):
        for record in result.records:
            self.log.append(CODEC.encode(record))
        for record in result.records:
            self.entity.replay(record)
        if result.on_appended is not None:
            result.on_appended()
        return result.response

    def look(self, keys):
        found = {key: self.stored[SCHEDULED + key] for key in keys if SCHEDULED + key in self.stored}
        found |= {key: read_end(self.stored[ENDED + key]) for key in keys if ENDED + key in self.stored}
        return Look(self.entity.recent.token, found)

    # What happens.

    def schedule(self):
        if self.keys and self.rng.random() < 0.4:
            keys = self.rng.sample(self.keys, min(len(self.keys), 3))
        else:
            time_ms = self.now_ms + self.rng.randint(-50, 400)
            keys = [schedule_key(time_ms, self.rng.randbytes(16)) for _ in range(self.rng.randint(1, 4))]
            self.keys += keys
        self.looks.append(("schedule", keys, self.look(keys)))

    def cancel(self):
        if self.keys:
            keys = self.rng.sample(self.keys, min(len(self.keys), 2))
            self.looks.append(("cancel", keys, self.look(keys)))

    def decide(self):
        """A request that has looked comes to the entity, perhaps late."""
        if not self.looks:
            return
        kind, keys, look = self.looks.pop(self.rng.randrange(len(self.looks)))
        if kind == "schedule":
            records = [(key, b"c" + key) for key in keys]
            if self.accept(self.coordinator.schedule(self.entity, records, look, 0, self.now_ms)):
                known = self.pending | set(self.delivered) | self.cancelled
                self.pending |= {key for key in keys if key not in known}
            return
        answers = self.accept(self.coordinator.cancel(self.entity, keys, look, 0, self.now_ms))
        flying = () if self.entity.flight is None else self.entity.flight.keys
        for key, answer in zip(keys, answers or (), strict=False):
            assert answer == ((key in self.pending and key not in flying) or key in self.cancelled), "cancel"
            if answer:
                self.pending.discard(key)
                self.cancelled.add(key)

    def compose(self):
        self.next_producer_id += 1
        room = BatchLimits(10_000, lambda _: True)
        self.terms = Terms(self.now_ms, room, self.next_producer_id)
        flight = self.accept(self.coordinator.compose(self.entity, self.terms, 0, self.now_ms))
        if flight is not None:
            assert all(int.from_bytes(key[:8], "big") <= self.now_ms for key in flight.keys)

    def finish(self):
        if self.entity.flight is not None:
            self.delivered += self.entity.flight.keys
            self.pending -= set(self.entity.flight.keys)
            terms = self.terms._replace(due_ms=self.now_ms)
            flight = self.entity.flight
            size_bytes = sum(len(key) + 1 for key in flight.keys)
            self.accept(self.coordinator.finish(self.entity, flight, terms, 0, self.now_ms, size_bytes=size_bytes))

    def begin_page(self):
        after = self.entity.read_to
        keys = sorted(key[len(SCHEDULED) :] for key in self.stored if key.startswith(SCHEDULED))
        keys = [key for key in keys if key > after]
        count = self.rng.randint(1, 5)
        end = keys[count - 1] if len(keys) >= count else LAST_KEY
        page = [(key, self.stored[SCHEDULED + key]) for key in keys[:count]]
        self.pages.append((self.entity.recent.token, after, page, end))

    def take_page(self):
        if self.pages:
            self.entity.take_page(*self.pages.pop())

    def store(self):
        self.advance(self.rng.randint(self.stored_to, len(self.log)))

    def prune(self):
        self.entity.recent.on_stored(self.stored_to, last_offset=len(self.log))

    def trim(self):
        self.entity.trim(self.rng.choice([1_000, 4_000]))

    def pass_time(self):
        self.now_ms += self.rng.randint(0, 100)

    def step(self):
        steps = [self.schedule, self.cancel, self.decide, self.decide, self.compose, self.finish, self.begin_page,
                 self.take_page, self.store, self.prune, self.trim, self.pass_time]  # fmt: skip
        (self.load if self.rng.random() < 0.01 else self.rng.choice(steps))()
        self.check()

    def check(self):
        entity = self.entity
        entity.check()
        assert len(self.delivered) == len(set(self.delivered)), "delivered twice"
        assert not self.cancelled & set(self.delivered), "cancelled, and delivered"
        size_bytes = sum(len(key) + 1 for key in self.pending)
        assert entity.counts == Counts(len(self.pending), len(self.delivered) + len(self.cancelled), size_bytes)
        flying = set() if entity.flight is None else set(entity.flight.keys)
        assert entity.order == sorted(key for key in self.pending - flying if key <= entity.read_to), "in memory"

    def drain(self):
        """In the end everything comes that was not cancelled."""
        self.now_ms += 10_000
        for _ in range(10_000):
            if not self.pending:
                return
            for step in (self.store, self.prune, self.begin_page, self.take_page, self.compose, self.finish):
                step()
        raise AssertionError(f"{len(self.pending)} records have not come")


@pytest.mark.parametrize("first", range(0, 200, 20))
def test_the_timeline_is_as_the_model_whatever_happens_in_whichever_order(first):
    for seed in range(first, first + 20):
        play = Play(seed)
        for _ in range(300):
            play.step()
        play.drain()
        play.check()


@pytest.mark.parametrize("safeguard", ["look", "page", "recent"])
def test_without_a_safeguard_the_model_notices(safeguard, monkeypatch):
    """A model that sees nothing proves nothing."""
    if safeguard == "look":
        monkeypatch.setattr(module, "_stored", lambda timeline, look: look.found)
    elif safeguard == "page":
        timeline = module.Timeline
        take_page = timeline.take_page
        monkeypatch.setattr(
            timeline, "take_page", lambda self, _token, *rest: take_page(self, self.recent.token, *rest)
        )
    else:
        monkeypatch.setattr(module.Timeline, "merge", lambda self, after, page, end: dict(page))

    def run():
        for seed in range(300):
            play = Play(seed)
            for _ in range(300):
                play.step()

    with pytest.raises((AssertionError, InvariantViolation)):
        run()
