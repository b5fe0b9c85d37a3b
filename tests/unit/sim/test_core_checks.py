"""The checks of the core simulators: each that no ablation shows fires by hand, and stays silent where all is well."""

from __future__ import annotations

import zlib
from random import Random
from types import SimpleNamespace

import pytest

from logcluster.core.raft.config import RaftConfig
from logcluster.core.raft.effects import Persist
from logcluster.core.raft.messages import Entry, EntryKind, HardState, Snapshot
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.record.batch import BatchHeader, read_header, stamp
from logcluster.record.builder import build_batch
from logcluster.storage.checkpoints import PartitionMetadata
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_config import LogConfig
from logcluster.storage.recovery import RecoveryContext
from logcluster.storage.tail_cache import TailCache
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster_sim.cores.log_view import LogView, value_of
from logcluster_sim.cores.process_loop import ProcessDisk, ProcessLoop
from logcluster_sim.cores.raft_checks import RaftChecks, encode_state
from logcluster_sim.cores.raft_disk import RaftDisk
from logcluster_sim.cores.raft_member import RaftMember
from logcluster_sim.cores.replication_options import ReplicationOptions
from logcluster_sim.cores.replication_world import ReplicationWorld
from logcluster_sim.cores.result import RunRecorder
from logcluster_sim.cores.schedule import Schedule


def entry(index: int, term: int = 1, payload: bytes = b"x") -> Entry:
    return Entry(index=index, term=term, kind=EntryKind.DATA, payload=payload)


def write(*entries: Entry, **words: object) -> Persist:
    fields = {"write_id": 1, "hard_state": None, "truncate_from": None, "base": None, "snapshot": None}
    return Persist(**{**fields, **words}, entries=entries)


@pytest.fixture
def book() -> RunRecorder:
    return RunRecorder()


@pytest.fixture
def member() -> RaftMember:
    member = RaftMember(config=RaftConfig(node_id=1, directory_id=b"d" * 16))
    for disk in (member.disk, member.memory):
        disk.write(write(entry(1), entry(2), hard_state=HardState(term=1)))
    return member


def node(**facts: object) -> SimpleNamespace:
    return SimpleNamespace(**{"term": 1, "commit_index": 0, "role_name": "Follower", "voters": (), **facts})


class TestRaftChecks:
    def test_entries_applied_in_order_are_fine(self, book: RunRecorder, member: RaftMember) -> None:
        checks = RaftChecks(book, {})
        checks.on_apply(member, entry(1))
        checks.on_apply(member, entry(2))
        checks.after_step(member, node(commit_index=2))
        assert not book.findings
        assert (member.applied, member.commit_seen) == (2, 2)

    def test_a_skipped_entry(self, book: RunRecorder, member: RaftMember) -> None:
        RaftChecks(book, {}).on_apply(member, entry(2))
        assert list(book.findings) == ["apply-order"]

    def test_a_snapshot_stands_for_what_it_replaces(self, book: RunRecorder, member: RaftMember) -> None:
        checks = RaftChecks(book, {})
        checks.on_apply(member, entry(1))
        other = RaftMember(config=member.config)
        checks.on_apply_snapshot(
            other, Snapshot(index=1, term=1, voters=(), payload=encode_state(1, zlib.crc32(b"1/2/x")))
        )
        assert not book.findings
        third = RaftMember(config=member.config)
        checks.on_apply_snapshot(third, Snapshot(index=1, term=1, voters=(), payload=encode_state(1, 77)))
        assert list(book.findings) == ["state-machine-safety"]

    def test_a_term_that_goes_back(self, book: RunRecorder, member: RaftMember) -> None:
        checks = RaftChecks(book, {})
        checks.after_step(member, node(term=3))
        checks.after_step(member, node(term=2))
        assert list(book.findings) == ["term-regressed"]

    def test_a_disk_that_forgot_its_term(self, book: RunRecorder, member: RaftMember) -> None:
        checks = RaftChecks(book, {})
        member.disk_term_seen = 1
        checks.check_start(member)
        assert not book.findings
        member.disk_term_seen = 4
        checks.check_start(member)
        assert list(book.findings) == ["term-regressed"]

    def test_a_commit_that_goes_back(self, book: RunRecorder, member: RaftMember) -> None:
        checks = RaftChecks(book, {})
        checks.after_step(member, node(commit_index=2))
        checks.after_step(member, node(commit_index=1))
        assert list(book.findings) == ["commit-regressed"]

    def test_a_slow_winner_of_an_old_term_may_lack_what_was_committed_later(
        self, book: RunRecorder, member: RaftMember
    ) -> None:
        checks = RaftChecks(book, {})
        checks.after_step(member, node(term=5, commit_index=2))
        slow, late = RaftMember(config=member.config), RaftMember(config=member.config)
        slow.incarnation, late.incarnation = 1, 2
        checks.after_step(slow, node(term=4, role_name="Leader"))
        assert not book.findings
        checks.after_step(late, node(term=6, role_name="Leader"))
        assert list(book.findings) == ["leader-completeness"]


class TestRaftDisk:
    def test_writes_truncate_compact_and_replace(self) -> None:
        disk = RaftDisk()
        assert disk.write(write(entry(1), entry(2), entry(3))) == 0
        assert disk.write(write(entry(3, 2), truncate_from=3)) == 1
        disk.write(write(base=(2, 1)))
        assert (disk.base_index, disk.last_index, disk.term_at(2), disk.term_at(3)) == (2, 3, 1, 2)
        assert disk.holds(1, 1)
        assert disk.holds(3, 2)
        assert not disk.holds(3, 1)
        copy = disk.copy()
        disk.write(write(entry(4, 2)))
        assert (copy.last_index, disk.last_index) == (3, 4)
        assert disk.persisted().entries[0].index == 3


def batch(
    offset: int, count: int = 1, *, epoch: int = 0, producer_id: int = 7, sequence: int = 0, value: int
) -> BatchHeader:
    return read_header(written(offset, count, epoch=epoch, producer_id=producer_id, sequence=sequence, value=value))


def written(
    offset: int, count: int = 1, *, epoch: int = 0, producer_id: int = 7, sequence: int = 0, value: int = 1
) -> bytes:
    producer = (producer_id, 0, sequence) if producer_id >= 0 else (-1, -1, -1)
    data = build_batch(
        [(value, None, b"", [])] * count,
        producer_id=producer[0],
        producer_epoch=producer[1],
        base_sequence=producer[2],
    )
    return stamp(data, base_offset=offset, leader_epoch=epoch)


def open_log(disk: SimulatedDisk) -> PartitionLog:
    disk.make_dir("/logs")
    return PartitionLog.open(
        disk,
        "/logs",
        PartitionMetadata(TopicPartition("orders", 0), TopicId(b"t" * 16)),
        context=RecoveryContext(),
        config=LogConfig(),
        tail_cache=TailCache(),
    )


class TestReplicationChecks:
    @pytest.fixture
    def world(self, book: RunRecorder) -> ReplicationWorld:
        return ReplicationWorld(Random(1), ReplicationOptions(), book)

    def test_two_leaders_in_one_epoch(self, world: ReplicationWorld, book: RunRecorder) -> None:
        leader = SimpleNamespace(leader_epoch=3, is_recovering=False)
        world.checks.on_new_leader(world.brokers[1], leader)
        world.checks.on_new_leader(world.brokers[1], leader)
        assert not book.findings
        world.checks.on_new_leader(world.brokers[2], leader)
        assert list(book.findings) == ["two-leaders"]

    def test_a_high_watermark_that_goes_back(self, world: ReplicationWorld, book: RunRecorder) -> None:
        broker = world.brokers[1]
        log = open_log(broker.disk)
        for number in range(3):
            log.append(written(number, sequence=number, value=number))
        broker.log.look(log)
        leader = SimpleNamespace(leader_epoch=1, latest_offset=lambda: 3)
        for before, broker.high_watermark in ((0, 2), (2, 3)):
            world.checks.on_exposed(broker, leader, before)
        assert not book.findings
        broker.high_watermark = 2
        world.checks.on_exposed(broker, leader, 2)
        assert list(book.findings) == ["high-watermark-regressed"]

    def test_a_producer_state_that_missed_a_batch(self, world: ReplicationWorld, book: RunRecorder) -> None:
        producer_id = world.producer_ids[0]
        log = open_log(SimulatedDisk())
        log.append(written(0, producer_id=producer_id))
        view = LogView(log)
        broker = SimpleNamespace(broker_id=1, log=view, partition=SimpleNamespace(producers=view.replay_producers()))
        world.checks.check_producers(broker)
        assert not book.findings
        broker.partition.producers = ProducerStates()
        world.checks.check_producers(broker)
        assert list(book.findings) == ["producer-state"]

    def test_order_of_a_producer(self, world: ReplicationWorld, book: RunRecorder) -> None:
        log = [batch(0, 2, sequence=0, value=1), batch(2, producer_id=-1, value=9), batch(3, sequence=2, value=2)]
        world.checks.check_order(log)
        assert not book.findings
        world.checks.check_order([log[2], log[0]])
        assert list(book.findings) == ["reordered"]
        world.checks.check_order([log[0], batch(2, 2, sequence=0, value=1)])
        assert list(book.findings) == ["reordered", "duplicate"]


class TestLogView:
    """What the checks see is what the log holds, whatever happened to it."""

    @pytest.fixture
    def log(self) -> PartitionLog:
        log = open_log(SimulatedDisk())
        for number in range(20):
            log.append(written(2 * number, 2, epoch=number // 8, sequence=2 * number, value=number))
        return log

    def same(self, view: LogView, log: PartitionLog) -> bool:
        ends = (log.log_start_offset, log.flushed_offset, log.log_end_offset)
        return view.batches == list(log.headers_from(log.log_start_offset)) and ends == (
            view.log_start_offset,
            view.flushed_offset,
            view.log_end_offset,
        )

    def test_it_follows_appends_flushes_cuts_and_deletions(self, log: PartitionLog) -> None:
        log.flush()
        view = LogView(log)
        log.append(written(40, 2, epoch=3) + written(42, epoch=3))
        assert view.look(log) == [] and self.same(view, log)
        log.truncate_to(15)
        assert [value_of(each) for each in view.look(log)][:3] == [7, 8, 9] and self.same(view, log)
        log.advance_log_start(5)
        assert view.look(log) == [] and self.same(view, log)
        assert view.batch_at(4).base_offset == 4 and view.batch_at(3) is None and view.batch_at(14) is None

    def test_it_sees_a_log_that_begins_inside_a_batch(self, log: PartitionLog) -> None:
        view = LogView(log)
        log.truncate_fully_and_start_at(51)
        view.look(log)
        data = written(50, 2) + written(52, 2)
        log.truncate_fully_and_start_at(50)
        log.append(data)
        log.advance_log_start(51)
        log.append(written(54))
        assert view.look(log) == [] and self.same(view, log)
        assert [each.base_offset for each in view.batches] == [50, 52, 54]

    def test_after_a_power_loss_it_counts_on_what_was_flushed(self, log: PartitionLog) -> None:
        log.flush()
        log.append(written(40, epoch=2))
        view = LogView()
        view.look(log)
        assert view.lose_power() and not view.lose_power()
        assert (view.log_end_offset, view.batch_at(40)) == (40, None)


class TestProcessLoop:
    @pytest.fixture
    def schedule(self) -> Schedule:
        return Schedule(Random(1))

    def process(self, schedule: Schedule) -> tuple[ProcessLoop, list[BaseException]]:
        errors: list[BaseException] = []
        return ProcessLoop(schedule, after_callback=lambda: None, on_error=errors.append), errors

    def test_a_paused_process_takes_what_arrived_in_order_and_a_killed_one_nothing(self, schedule: Schedule) -> None:
        process, errors = self.process(schedule)
        done: list[str] = []
        process.pause()
        process.enter(done.append, "a")
        process.enter(process.call_later, 0.005, done.append, "c")
        process.enter(done.append, "b")
        schedule.run_until(20)
        assert done == []
        process.resume()
        schedule.run_until(24)
        assert done == ["a", "b"]
        schedule.run_until(25)
        assert done == ["a", "b", "c"]
        process.call_soon(done.append, "d")
        process.kill()
        schedule.run_until(30)
        assert (done, errors) == (["a", "b", "c"], [])

    def test_tasks_wait_for_the_disk_and_their_errors_are_told(self, schedule: Schedule) -> None:
        process, errors = self.process(schedule)
        disk, ran = ProcessDisk(process, lambda: 7), []

        async def work() -> None:
            ran.append((await disk.run(lambda: "read"), schedule.now_ms))

        process.enter(process.create_task, work())
        process.enter(lambda: 1 // 0)
        schedule.run_until(10)
        assert ran == [("read", 7)]
        assert [type(error) for error in errors] == [ZeroDivisionError]
        process.close_tasks()
