"""An outbox against a receiver that checks sequence numbers as a partition's leader does."""

import random

import pytest

from logcluster.core.relay.outbox import (
    BATCH_MESSAGES_MAX,
    EPOCH_MAX,
    OPEN_MS_MAX,
    PUBLISH_TIMEOUT_MS,
    Identities,
    Outbox,
)
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.errors import (
    Disconnected,
    DiskFull,
    InvalidRecord,
    LogClusterError,
    MessageTooLarge,
    NotLeaderOrFollower,
    QueueFull,
    RequestTimedOut,
    StorageQuotaExceeded,
    UnknownProducerId,
)
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.model.routing.messages import Message
from logcluster.record.batch import decode_records
from logcluster.record.header import read_header


class Leader:
    def __init__(self):
        self.producers = ProducerStates()
        self.log = []

    def append(self, data, refusal=None):
        header = read_header(data)
        numbers = header.producer_id, header.producer_epoch, header.base_sequence
        try:
            if self.producers.check_append(*numbers, header.record_count) is not None:
                return None
        except LogClusterError as error:
            return error
        if refusal is None:
            base = len(self.log)
            self.log += [int(record.value) for record in decode_records(data)]
            self.producers.record(*numbers, base_offset=base, last_offset=len(self.log) - 1, timestamp_ms=0, now_ms=0)
        return refusal


class Scene:
    def __init__(self, *, is_combining=False):
        self.identities = Identities()
        self.identities.set_producer_id(7)
        self.outbox = Outbox(self.identities, is_combining=is_combining)
        self.leader = Leader()
        self.now_ms = 0
        self.count = 0
        self.outcomes = {}

    def publish(self, count=1):
        for _ in range(count):
            message = Message(None, b"%d" % self.count, [])
            ticket = self.outbox.append(message, 0)
            if ticket is None:
                self.outbox.begin(message, ticket := [], wall_ms=0, now_ms=self.now_ms)
            ticket.append(self.count)
            self.count += 1

    def take(self):
        return self.outbox.take(self.now_ms)

    def resolve(self):
        for batch in self.outbox.resolve(self.now_ms):
            self.outcomes.update(dict.fromkeys(batch.ticket, batch.error))

    def respond(self, attempt, error):
        self.outbox.respond(attempt, error)
        self.resolve()

    def finish(self):
        for _ in range(1_000):
            if not self.outbox.batches:
                assert self.outbox.size_bytes == 0
                return
            self.now_ms = max(self.now_ms, self.outbox.retry_at_ms)
            if not self.outbox.identify():
                self.identities.set_producer_id(100 + self.now_ms)
            for attempt, data in self.take():
                self.respond(attempt, self.leader.append(data))
        pytest.fail("the outbox makes no progress")

    def pipeline(self, count):
        """Store message 0, and return the attempts for `count` more."""
        self.publish()
        self.finish()
        self.publish(count)
        return self.take()

    @property
    def failed(self):
        return {number: type(error) for number, error in self.outcomes.items() if error is not None}


def test_the_messages_of_a_turn_share_a_batch_of_limited_size():
    scene = Scene(is_combining=True)
    scene.publish(BATCH_MESSAGES_MAX + 1)
    assert [len(batch.ticket) for batch in scene.outbox.batches] == [BATCH_MESSAGES_MAX, 1]


def test_a_batch_that_was_sent_or_is_old_takes_no_more_messages():
    scene = Scene(is_combining=True)
    scene.publish()
    scene.take()
    scene.publish()
    scene.now_ms += OPEN_MS_MAX
    scene.resolve()
    scene.publish()
    assert len(scene.outbox.batches) == 3


def test_one_batch_is_in_flight_until_one_is_accepted_and_then_five():
    scene = Scene()
    scene.publish(10)
    ((attempt, data),) = scene.take()
    assert not scene.take()
    scene.respond(attempt, scene.leader.append(data))
    assert len(scene.take()) == 5
    assert not scene.take()


def test_a_batch_with_room_waits_for_those_in_flight_and_a_full_one_does_not():
    scene = Scene(is_combining=True)
    scene.pipeline(0)
    scene.publish()
    in_flight = scene.take()
    scene.publish()
    assert not scene.take()
    scene.publish(BATCH_MESSAGES_MAX)
    in_flight += scene.take()
    assert [len(attempt.batch.ticket) for attempt, _ in in_flight] == [1, BATCH_MESSAGES_MAX]
    for attempt, data in in_flight:
        scene.respond(attempt, scene.leader.append(data))
    assert [len(attempt.batch.ticket) for attempt, _ in scene.take()] == [1]


def test_a_new_leader_gets_the_batches_at_once_and_stores_no_duplicate():
    scene = Scene()
    attempts = scene.pipeline(7)
    for _, data in attempts[:3]:
        scene.leader.append(data)
    scene.outbox.redirect()
    scene.respond(attempts[0][0], QueueFull())
    scene.finish()
    assert (scene.leader.log, scene.failed, scene.now_ms) == (list(range(8)), {}, 0)


def test_a_failure_is_followed_by_a_backoff_that_a_new_leader_ends():
    scene = Scene()
    ((attempt, _),) = scene.pipeline(1)
    scene.respond(attempt, NotLeaderOrFollower())
    assert not scene.take()
    scene.outbox.redirect()
    assert scene.take()


@pytest.mark.parametrize("refusal", [QueueFull, DiskFull, StorageQuotaExceeded])
def test_a_refusal_fails_only_its_batch_and_needs_no_new_epoch(refusal):
    scene = Scene()
    for index, (attempt, data) in enumerate(scene.pipeline(4)):
        scene.respond(attempt, scene.leader.append(data, refusal() if index == 1 else None))
    scene.finish()
    assert (scene.leader.log, scene.failed) == ([0, 1, 3, 4], {2: refusal})
    assert scene.leader.producers.get(7).producer_epoch == 0


def test_a_timeout_fails_the_batches_that_may_be_stored_and_later_ones_still_work():
    scene = Scene()
    attempts = scene.pipeline(1)
    scene.now_ms = 2_000
    scene.publish()
    attempts += scene.take()
    scene.publish()
    scene.now_ms = PUBLISH_TIMEOUT_MS
    for attempt, data in attempts:
        scene.leader.append(data)
        scene.respond(attempt, Disconnected())
    scene.finish()
    assert (scene.leader.log, scene.failed) == ([0, 1, 2, 3], {1: RequestTimedOut, 2: RequestTimedOut})


def test_a_batch_that_timed_out_cannot_pass_for_its_successor():
    scene = Scene()
    ((attempt, late),) = scene.pipeline(1)
    scene.now_ms = PUBLISH_TIMEOUT_MS
    scene.respond(attempt, Disconnected())
    scene.leader.append(late)
    scene.publish()
    scene.finish()
    assert scene.leader.log == [0, 1, 2]


def test_a_batch_that_was_never_sent_times_out():
    scene = Scene()
    scene.publish()
    scene.now_ms = PUBLISH_TIMEOUT_MS - 1
    scene.resolve()
    assert not scene.outcomes
    scene.now_ms += 1
    scene.resolve()
    assert scene.failed == {0: RequestTimedOut}


def test_a_batch_that_overtook_another_keeps_its_numbers():
    scene = Scene()
    (first, first_data), (second, second_data) = scene.pipeline(2)
    scene.respond(second, scene.leader.append(second_data))
    scene.respond(first, scene.leader.append(first_data))
    scene.finish()
    assert (scene.leader.log, scene.failed) == ([0, 1, 2], {})
    assert scene.leader.producers.get(7).producer_epoch == 0


def test_a_leader_that_expects_other_numbers_gets_a_new_epoch():
    scene = Scene()
    for attempt, _ in scene.pipeline(2):
        scene.respond(attempt, None)  # and then lost by an unclean election
    scene.publish(3)
    scene.finish()
    assert (scene.leader.log, scene.failed) == ([0, 3, 4, 5], {})


def test_an_unknown_producer_starts_over():
    scene = Scene()
    ((attempt, _),) = scene.pipeline(1)
    scene.respond(attempt, UnknownProducerId())
    scene.finish()
    assert (scene.leader.log, scene.leader.producers.get(7).producer_epoch) == ([0, 1], 1)


def test_a_stored_batch_that_the_new_leader_has_already_deleted_is_not_stored_again():
    scene = Scene()
    for _, data in scene.pipeline(3):
        scene.leader.append(data)
    entry = scene.leader.producers.get(7)
    entry.window = entry.window[-len(entry.window) // len(entry.batches) :]
    scene.outbox.redirect()
    scene.finish()
    assert (scene.leader.log, scene.failed) == ([0, 1, 2, 3], {})


def test_a_fenced_producer_id_is_replaced():
    scene = Scene()
    scene.leader.producers.record(7, EPOCH_MAX, 0, base_offset=0, last_offset=0, timestamp_ms=0, now_ms=0)
    scene.publish(2)
    scene.finish()
    assert (scene.leader.log, scene.failed) == ([0, 1], {})


def test_epochs_run_out():
    identities = Identities()
    assert identities.take() is None
    identities.set_producer_id(3)
    assert list(iter(identities.take, None)) == [(3, epoch) for epoch in range(EPOCH_MAX + 1)]


@pytest.mark.parametrize(
    ("message", "error"),
    [
        (Message(None, random.Random(0).randbytes(BATCH_SIZE_BYTES_MAX), []), MessageTooLarge),
        (Message(None, b"", [("name", b"")] * 1_001), InvalidRecord),
    ],
    ids=["size", "headers"],
)
def test_an_impossible_message_changes_nothing(message, error):
    outbox = Outbox(Identities())
    with pytest.raises(error):
        outbox.begin(message, None, wall_ms=0, now_ms=0)
    assert (list(outbox.batches), outbox.size_bytes) == ([], 0)


@pytest.mark.parametrize("seed", range(40))
def test_confirmed_messages_are_stored_once_and_in_order_whatever_fails(seed):
    chance = random.Random(seed)
    scene = Scene(is_combining=bool(seed % 2))
    requests, responses = [], []
    for _ in range(600):
        action = chance.random()
        scene.now_ms += chance.choice([0, 1, 20, 400]) if action > 0.002 else PUBLISH_TIMEOUT_MS
        if action < 0.25:
            scene.publish()
        elif action < 0.27:
            requests.clear()  # they go to the old leader
            scene.outbox.redirect()
        elif action < 0.6 and requests:
            attempt, data = requests.pop(0 if chance.random() < 0.9 else chance.randrange(len(requests)))
            if chance.random() < 0.1:
                responses.append((attempt, chance.choice([Disconnected(), NotLeaderOrFollower()])))
            else:
                error = scene.leader.append(data, QueueFull() if chance.random() < 0.1 else None)
                responses.append((attempt, Disconnected() if chance.random() < 0.1 else error))
        elif responses:
            scene.respond(*responses.pop(chance.randrange(len(responses))))
        scene.resolve()
        requests += scene.take()
    scene.outbox.redirect()
    scene.finish()
    log = scene.leader.log
    assert list(scene.outcomes) == list(range(scene.count))
    assert log == sorted(set(log))
    for number, error in scene.outcomes.items():
        assert number in log if error is None else not (error.definite and number in log)


@pytest.mark.parametrize("refusal", [DiskFull("full"), StorageQuotaExceeded("full")])
def test_a_refused_retry_does_not_deny_that_an_earlier_attempt_was_stored(refusal):
    scene = Scene()
    ((attempt, _),) = scene.pipeline(1)
    scene.respond(attempt, Disconnected("lost"))
    scene.now_ms = scene.outbox.retry_at_ms
    ((attempt, _),) = scene.take()
    scene.respond(attempt, refusal)
    assert scene.failed == {1: RequestTimedOut}


@pytest.mark.fails_without("deposed-leader-proves-no-gap")
def test_a_deposed_leader_cannot_prove_that_a_batch_is_missing():
    scene, deposed = Scene(), Leader()
    scene.publish()
    ((attempt, data),) = scene.take()
    deposed.append(data)
    scene.respond(attempt, scene.leader.append(data))
    ((_, data),) = scene.pipeline(1)
    scene.leader.append(data)
    scene.outbox.redirect()
    scene.publish()
    ((attempt, data),) = scene.take()
    scene.respond(attempt, deposed.append(data))
    scene.finish()
    assert scene.leader.log == [0, 1, 2, 3]
    assert scene.failed == {2: RequestTimedOut}
