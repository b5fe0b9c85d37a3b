"""Elections by what the replicas of a partition report about their logs."""

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.move_requests import AlterReassignments, Reassignment
from logcluster.core.controller.requests import ElectLeaders
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.image_records import image_records
from logcluster.model.errors import ElectionNotNeeded
from logcluster.model.replica_reports import ReplicaReport
from logcluster.wire.records import record_from_pb, record_to_pb

WAIT_MS = 1_000


def cluster():
    bench = Bench(3, torn_log_wait_ms=WAIT_MS)
    bench.topic()
    for broker_id in range(3):
        bench.beat(broker_id)  # until its first heartbeat as an active broker, it counts as returning
    return bench


@pytest.fixture
def down():
    """All brokers are down, and 0 and 1 are eligible."""
    bench = cluster()
    for broker_id in (2, 1, 0):
        bench.crash(broker_id)
    assert set(bench.part().eligible_leader_replicas) == {0, 1}
    return bench


def report(bench, broker_id, end_offset, epochs=((0, 0),), *, age=0, is_torn=False, **facts):
    part = bench.part()
    log = ReplicaReport(
        partition_leader_epoch=part.leader_epoch - age, end_offset=end_offset, leader_epochs=epochs, **facts
    )
    key = part.topic_id, 0
    torn_logs = {key} if is_torn else set()
    bench.beat(broker_id, has_unverified_logs=True, replica_reports={key: log}, torn_logs=torn_logs)


def comes_back(bench, broker_id, *log, **facts):
    bench.register(broker_id, incarnation=b"b")
    report(bench, broker_id, *log, **facts)


def test_a_verified_replica_does_not_wait(down):
    comes_back(down, 0, 5, is_verified=True)
    assert down.part().leader_id == 0


def test_a_report_of_an_earlier_epoch_proves_nothing(down):
    comes_back(down, 0, 5, is_verified=True, age=1)
    assert down.part().leader_id is None


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.parametrize(
    ("old", "intact"),
    [
        ({"end_offset": 3}, {"end_offset": 6}),
        ({"end_offset": 0, "epochs": ()}, {"end_offset": 6}),
        ({"end_offset": 9}, {"end_offset": 6, "epochs": ((0, 0), (1, 4))}),
        ({"end_offset": 5, "epochs": ((0, 0), (1, 4))}, {"end_offset": 6, "high_watermark": 6}),
    ],
    ids=["shorter", "empty", "longer-in-an-earlier-epoch", "later-epoch-that-was-not-committed"],
)
def test_the_intact_log_wins(down, order, old, intact):
    for broker_id in order:
        assert down.part().leader_id is None
        comes_back(down, broker_id, **(intact if broker_id else old))
    assert (down.part().leader_id, down.part().is_recovering) == (1, False)


@pytest.mark.parametrize(("epochs", "leaders"), [(((0, 0),), {2}), (((0, 0), (1, 4)), {0, 1})])
def test_a_replica_that_is_not_eligible_leads_only_if_it_continues_the_log(down, epochs, leaders):
    comes_back(down, 2, 9, epochs)
    comes_back(down, 0, 5)
    comes_back(down, 1, 5)
    assert down.part().leader_id in leaders


@pytest.mark.parametrize(("end_offset", "leader_id"), [(9, 2), (1, 0)])
def test_every_replica_is_awaited_if_all_eligible_logs_are_torn(down, end_offset, leader_id):
    comes_back(down, 0, 2, is_torn=True)
    comes_back(down, 1, 1, is_torn=True)
    down.now_ms += 100 * WAIT_MS
    report(down, 0, 2, is_torn=True)
    assert down.part().leader_id is None
    comes_back(down, 2, end_offset, is_torn=True)
    assert down.part().leader_id == leader_id


def test_one_torn_log_delays_no_election(down):
    comes_back(down, 0, 2, is_torn=True)
    comes_back(down, 1, 9)
    assert down.part().leader_id == 1


def test_an_active_replica_is_awaited(down):
    down.register(2, incarnation=b"b")
    down.beat(2, has_unverified_logs=True)
    comes_back(down, 0, 5)
    comes_back(down, 1, 5)
    assert down.part().leader_id is None


@pytest.mark.parametrize("third_end_offset", [3, 5, 9])
def test_a_replica_that_was_out_of_sync_does_not_replace_an_eligible_one(down, third_end_offset):
    comes_back(down, 2, third_end_offset)
    comes_back(down, 0, 5)
    down.now_ms += 100 * WAIT_MS
    report(down, 0, 5)
    assert down.part().leader_id is None
    assert down.do(ElectLeaders(partitions=(("t", 0),), unclean=True))[0].leader_id in (0, 2)


@pytest.mark.fails_without("contradicted-log-waits")
def test_a_log_that_is_shown_to_lack_committed_records_never_leads(down):
    comes_back(down, 2, 9, ((0, 0), (1, 4)), high_watermark=6)
    comes_back(down, 0, 5)
    comes_back(down, 1, 5)
    down.now_ms += 100 * WAIT_MS
    report(down, 0, 5)
    assert down.part().leader_id is None


def after_power_loss() -> Bench:
    """The controller is new too, and finds all three replicas in sync."""
    return Bench(image=cluster().image, torn_log_wait_ms=WAIT_MS)


def leader_without_broker_1(bench, first, second):
    """Broker 2 leaves the ISR first, so that 0 and 1 are eligible."""
    for broker_id in (2, 0, 1):
        bench.crash(broker_id)
    bench.register(2, incarnation=b"b", directory=first.pop("directory", None))
    bench.register(0, incarnation=b"b")
    assert set(bench.part().eligible_leader_replicas) == {0, 1}
    for _ in range(2):
        assert bench.part().leader_id is None
        report(bench, 2, **first)
        report(bench, 0, **second)
        bench.now_ms += WAIT_MS
    return bench.part().leader_id


@pytest.mark.parametrize(
    ("first", "second", "leader_id"),
    [
        ({"end_offset": 5}, {"end_offset": 5}, 0),
        ({"end_offset": 5}, {"end_offset": 3, "is_torn": True}, 2),
        ({"end_offset": 5, "is_torn": True}, {"end_offset": 5, "is_torn": True}, None),
        ({"end_offset": 0, "epochs": (), "directory": b"new"}, {"end_offset": 5}, None),
        ({"end_offset": 5, "epochs": ((0, 0), (1, 4))}, {"end_offset": 5}, None),
    ],
    ids=["intact", "one-torn", "both-torn", "new-disk", "later-leader"],
)
def test_two_replicas_that_were_in_sync_at_a_power_loss_do_without_the_third(first, second, leader_id):
    assert leader_without_broker_1(after_power_loss(), dict(first), second) == leader_id


def test_they_do_not_if_a_process_has_survived_and_may_have_committed_more():
    bench = after_power_loss()
    bench.beat(0)
    assert leader_without_broker_1(bench, {"end_offset": 5}, {"end_offset": 5}) is None


def test_they_do_not_in_a_later_outage():
    bench = after_power_loss()
    assert leader_without_broker_1(bench, {"end_offset": 5}, {"end_offset": 5}) == 0
    bench.restart(1)
    bench.alter((0, 1))
    bench.crash(0)
    bench.crash(1)
    bench.register(0, incarnation=b"c")
    for _ in range(2):
        report(bench, 2, 5)
        report(bench, 0, 5)
        bench.now_ms += WAIT_MS
    assert bench.part().leader_id is None


def test_a_replica_that_could_commit_nothing_alone_waits_for_the_intact_one(down):
    comes_back(down, 0, 3)
    down.now_ms += 100 * WAIT_MS
    report(down, 0, 3)
    down.register(1, incarnation=b"b")
    down.beat(1, has_unverified_logs=True)  # its first reports are about other partitions
    report(down, 0, 3)
    assert down.part().leader_id is None
    report(down, 1, 6)
    assert down.part().leader_id == 1


def test_the_new_epoch_is_above_those_of_the_logs(down):
    comes_back(down, 0, 5)
    comes_back(down, 1, 6, ((0, 0), (7, 5)))
    assert down.part().leader_epoch == 8


def test_a_leader_is_deposed_for_an_in_sync_replica_that_refuses_it():
    bench = cluster()
    report(bench, 1, 6, high_watermark=6, refuses=True)
    report(bench, 0, 3, is_verified=True)
    report(bench, 1, 6, high_watermark=6, is_verified=True)
    assert bench.part().leader_id is None
    report(bench, 2, 3, is_verified=True)
    assert (bench.part().leader_id, bench.part().is_recovering) == (1, False)


@pytest.mark.parametrize(("holds_leader_log", "leader_id"), [(True, None), (False, 0)])
def test_another_replica_deposes_the_leader_only_if_it_holds_its_whole_log(holds_leader_log, leader_id):
    bench = cluster()
    bench.alter((0, 2))
    report(bench, 1, 6, high_watermark=6, refuses=True, holds_leader_log=holds_leader_log)
    assert bench.part().leader_id == leader_id


def test_an_unclean_election_settles_a_dispute_and_is_remembered():
    bench = cluster()
    bench.alter((0, 2))
    election = ElectLeaders(partitions=(("t", 0),), unclean=True)
    assert isinstance(bench.do(election)[0].error, ElectionNotNeeded)
    report(bench, 1, 6, high_watermark=6, refuses=True)
    assert bench.do(election)[0].leader_id == 0
    bench.alter((0, 2))
    bench.crash(0)
    snapshot = [record_from_pb(record_to_pb(record)) for record in image_records(bench.image)]
    restored, _ = EMPTY.apply(snapshot, offset=bench.index, term=1)
    assert restored.partition(bench.part().topic_id, 0).history_epoch == 1


@pytest.mark.fails_without("election-awaits-registration")
def test_the_last_known_leader_waits_for_a_replica_that_is_registering():
    bench = Bench(2)
    bench.topic(assignments=((0, 1),), flush_mode="async")
    bench.crash(1)
    bench.crash(0)
    comes_back(bench, 0, 3)
    bench.register(1, incarnation=b"b")
    report(bench, 0, 3)
    assert bench.part().leader_id is None
    report(bench, 1, 6)
    assert bench.part().leader_id == 1


def test_a_move_that_an_election_completes_keeps_the_epoch_above_the_logs():
    bench = Bench(2, torn_log_wait_ms=WAIT_MS)
    bench.topic(assignments=((0, 1),), min_insync_replicas="1")
    bench.crash(1)
    bench.crash(0)
    (result,) = bench.do(AlterReassignments(partitions=(Reassignment("t", 0, (0,)),)))
    assert result.error is None and bench.part().move is not None
    comes_back(bench, 1, 3)
    comes_back(bench, 0, 10, ((0, 0), (9, 5)))
    assert (bench.part().replicas, bench.part().leader_id, bench.part().leader_epoch) == ((0,), 0, 10)
