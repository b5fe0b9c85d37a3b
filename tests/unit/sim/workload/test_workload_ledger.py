"""Every operation of a client gets exactly one outcome, and `fail` only when that is certain."""

from __future__ import annotations

import pytest

from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import NotLeaderOrFollower, RequestTimedOut, UnknownServerError
from logcluster_sim.check.history import Recorder
from logcluster_sim.check.payload import encode, is_corrupt
from logcluster_sim.recording.consuming import polled
from logcluster_sim.recording.records import SentRecord, verified_value
from logcluster_sim.recording.voice import Voice
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.options import TopicOptions


@pytest.fixture
def ledger() -> Ledger:
    return Ledger(Recorder(lambda: 7), lambda: 42)


@pytest.fixture
def voice(ledger: Ledger) -> Voice:
    return ledger.voice("producer-0")


def completions(ledger: Ledger) -> list[tuple[str, str]]:
    return [(event.type, event.process) for event in ledger.recorder.events if event.type != "invoke"]


def test_a_definite_error_is_a_failure(ledger: Ledger, voice: Voice) -> None:
    voice.failed(voice.invoke("send", ["t-0", None, "v"]), NotLeaderOrFollower())
    assert completions(ledger) == [("fail", "producer-0/0")]
    assert ledger.counts == {"send.invoke": 1, "send.fail": 1}
    assert ledger.findings == []


def test_any_other_error_leaves_the_outcome_open_and_ends_the_process(ledger: Ledger, voice: Voice) -> None:
    first, second = voice.invoke("send", 1), voice.invoke("send", 2)
    voice.failed(first, RequestTimedOut())
    voice.ok(second, 2)  # began before the process died
    voice.ok(voice.invoke("send", 3), 3)
    assert completions(ledger) == [("info", "producer-0/0"), ("ok", "producer-0/0"), ("ok", "producer-0/1")]


def test_a_read_that_failed_is_a_failure_whatever_the_error(ledger: Ledger, voice: Voice) -> None:
    voice.refused(voice.invoke("poll", {}), RequestTimedOut())
    assert completions(ledger) == [("fail", "producer-0/0")]


def test_a_bulk_error_leaves_each_record_in_doubt(ledger: Ledger, voice: Voice) -> None:
    voice.doubted(voice.invoke("send", 1), NotLeaderOrFollower())
    assert completions(ledger) == [("info", "producer-0/0")]


def test_what_is_open_when_a_client_dies_is_in_doubt_for_ever(ledger: Ledger, voice: Voice) -> None:
    operations = [voice.invoke("send", number) for number in range(3)]
    voice.ok(operations[0], 0)
    assert voice.open_count == 2
    assert voice.abandon("killed") == 2
    voice.ok(operations[1], 1)  # a dead client's last word
    assert [kind for kind, _ in completions(ledger)] == ["ok", "info", "info"]
    assert [event.value for event in ledger.recorder.events[-2:]] == [1, 2]
    assert voice.open_count == 0


def test_two_voices_of_a_client_are_two_processes(ledger: Ledger) -> None:
    first, second = ledger.voice("c"), ledger.voice("c")
    first.ok(first.invoke("poll", {}), {})
    second.ok(second.invoke("poll", {}), {})
    assert [process for _, process in completions(ledger)] == ["c/0", "c/1"]


def test_a_server_that_failed_inside_is_found(ledger: Ledger, voice: Voice) -> None:
    voice.failed(voice.invoke("send", 1), UnknownServerError("incident"))
    (finding,) = ledger.findings
    assert (finding.name, finding.source, finding.at_ms) == ("internal-error", "crash", 42)


def test_offsets_seen_only_grow(ledger: Ledger) -> None:
    ledger.add_topic(TopicOptions(name="t", partitions=1, config={}))
    ledger.note_acked("t", 2, 9)
    state = ledger.key_state("t", 2)
    assert (state.key, state.committed_next_offset, state.has_unread) == ("t-2", 10, True)
    ledger.note_read("t", 2, 3)
    assert (state.read_next_offset, state.committed_next_offset, state.has_unread) == (4, 10, True)
    ledger.note_read("t", 2, 11)
    assert (state.read_next_offset, state.committed_next_offset, state.has_unread) == (12, 12, False)
    ledger.note_acked("t", 2, 1)
    assert state.committed_next_offset == 12


def test_a_topic_is_used_between_creation_and_deletion(ledger: Ledger) -> None:
    topic = ledger.add_topic(TopicOptions(name="t", partitions=1, config={}))
    assert ledger.usable_topics() == []
    topic.is_created = True
    topic.grow(2)
    assert [state.key for state in ledger.usable_keys()] == ["t-0", "t-1"]
    ledger.disk_damage = True
    assert (ledger.usable_topics(), ledger.promised_topics(), ledger.excused_topics()) == ([topic], [topic], [])
    single = ledger.add_topic(TopicOptions(name="single", partitions=1, min_isr=1, config={}))
    single.is_created = True
    assert (ledger.usable_topics(), ledger.promised_topics()) == ([topic, single], [topic])
    single.is_deleted = True
    topic.is_deleted = True
    assert ledger.usable_topics() == []


def record(**changes: object) -> ConsumerRecord:
    sound = ConsumerRecord("t", 0, 5, 1_000, b"key", encode("v-1", 50), [("id", b"v-1")])
    return sound._replace(**changes)


def test_a_record_is_its_value_when_nothing_differs(ledger: Ledger) -> None:
    ledger.sent["v-1"] = SentRecord(b"key", 1_000, (("id", b"v-1"),))
    assert verified_value(record(), ledger.sent.get) == "v-1"
    ledger.sent["v-1"] = SentRecord(b"key", None, (("id", b"v-1"),))  # the client chose the time
    assert verified_value(record(timestamp_ms=77), ledger.sent.get) == "v-1"


@pytest.mark.parametrize(
    "changes",
    [
        {"key": None},
        {"timestamp_ms": 1_001},
        {"headers": []},
        {"value": encode("v-1", 50)[:-1] + b"!"},
        {"value": b""},
        {"value": None},
    ],
)
def test_a_record_that_differs_is_marked(ledger: Ledger, changes: dict[str, object]) -> None:
    ledger.sent["v-1"] = SentRecord(b"key", 1_000, (("id", b"v-1"),))
    assert is_corrupt(verified_value(record(**changes), ledger.sent.get))


def test_a_value_that_nobody_sent_is_left_to_the_checker(ledger: Ledger) -> None:
    assert verified_value(record(), ledger.sent.get) == "v-1"


def test_a_poll_lists_records_by_partition(ledger: Ledger) -> None:
    ledger.add_topic(TopicOptions(name="t", partitions=2, config={}))
    ledger.sent["v-1"] = SentRecord(b"key", 1_000, (("id", b"v-1"),))
    value = polled(ledger.voice("c"), [record(), record(partition=1, offset=8), record(offset=6)])
    assert value == {"t-0": [[5, "v-1"], [6, "v-1"]], "t-1": [[8, "v-1"]]}
    assert ledger.read_record_count == 3


def test_a_corrupt_record_of_a_group_member_is_found(ledger: Ledger) -> None:
    ledger.add_topic(TopicOptions(name="t", partitions=1, config={}))
    ledger.received_in_group("member", [record(), record(value=b"damaged")])
    assert [finding.name for finding in ledger.findings] == ["corrupt-read"]
