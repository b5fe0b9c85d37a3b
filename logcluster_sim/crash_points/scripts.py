"""The runs that are crashed. Each is small, because every case has to recover and verify all of it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from logcluster_sim.crash_points.cluster import Cluster, Script
from logcluster_sim.scenarios.storage import flip_a_bit
from logcluster_sim.tiering.checked_store import SETTINGS as TIERING_SETTINGS
from logcluster_sim.workload.options import (
    GroupMemberOptions,
    LinkOptions,
    ProducerOptions,
    TopicOptions,
    TransactionOptions,
    TransferOptions,
    WorkloadOptions,
)
from logcluster_sim.workload.queue_options import QueueOptions, QueueWorkerOptions

TOPIC: Final = "topic-0"
_TOPIC: Final = TopicOptions(name=TOPIC, partitions=1, config={"min.insync.replicas": "2"})
_PRODUCER: Final = ProducerOptions(
    name="producer-0", records_per_s=80, burst_records_max=3, sizes="mixed", renew_after_sends=8
)
_IDLE: Final = WorkloadOptions(topics=(), producers=(), consumers=())
_QUIET: Final = replace(_IDLE, topics=(replace(_TOPIC, is_read_by_group=True),))
_BUSY: Final = replace(_QUIET, producers=(_PRODUCER,))
_LIGHT: Final = replace(_QUIET, producers=(replace(_PRODUCER, sizes="small", records_per_s=50),))
_TRANSACTIONS: Final = TransactionOptions(
    source=replace(_TOPIC, name="transfers", partitions=2),
    target=replace(_TOPIC, name="totals"),
    transfers=(
        TransferOptions(
            name="transfer-0", transactional_id="transfer-0", records_max=3, interval_ms=40, timeout_ms=1_000
        ),
    ),
    links=(LinkOptions(name="link-0", handling_ms_max=5, timeout_ms=1_000),),
)
_QUEUE: Final = QueueOptions(
    topic=TOPIC,
    is_ordered=False,
    workers=(
        QueueWorkerOptions(name="worker-0", handling_ms_max=5, outcomes={"accept": 4, "release": 1, "reject": 2}),
    ),
    config={
        "queue.delivery.count.limit": "3",
        "queue.end.action": "dead-letter",
        "queue.record.lock.duration.ms": "300",
        "queue.retry.backoff.ms": "0",
    },
)


async def _work(cluster: Cluster) -> None:
    await cluster.sleep(550)


async def _write(cluster: Cluster, name: str, count: int, topic: str = TOPIC) -> None:
    """Write with a new producer. A record spans several sectors, so that it can be torn."""
    await cluster.send(await cluster.writer(name, linger_ms=0), topic, count, size_bytes=900)


async def _rejoin(cluster: Cluster, *nodes: int) -> None:
    await cluster.running(*nodes)
    await cluster.wait_until(lambda: len(cluster.in_sync(TOPIC)) == len(cluster.world.nodes), "the ISR is complete")


async def _topics(cluster: Cluster) -> None:
    for number, name in enumerate(("short", "long-" * 48)):  # a long name is stored in a file
        await cluster.create_topic(name, [0, 1, 2])
        await _write(cluster, f"writer-{number}", 3, name)
        await cluster.sleep(200)
        cluster.ledger.topics[name].is_deleted = True  # a crash may interrupt the request
        await cluster.delete_topic(name)
    await cluster.sleep(500)


async def _retention(cluster: Cluster) -> None:
    await cluster.create_topic(TOPIC, [0, 1, 2], retention_ms=120)
    for number in range(3):
        await _write(cluster, f"writer-{number}", 4)
        await cluster.sleep(100)
    await cluster.sleep(500)
    await cluster.machine(1).stop()


async def _lagging_replica(cluster: Cluster) -> None:
    leader, (follower, laggard) = cluster.controller(), cluster.others(cluster.controller())
    await cluster.create_topic(TOPIC, [leader, follower, laggard], retention_ms=600_000)
    await _write(cluster, "early", 2)
    cluster.crash(laggard)
    await _write(cluster, "missed", 5)
    await cluster.acked((await cluster.writer("batched", linger_ms=20)).send_many(TOPIC, 4))
    inside_batch = cluster.log_end(leader, TOPIC) - 1
    await cluster.ask(lambda client: client.admin.delete_records({(TOPIC, 0): inside_batch}))
    await _rejoin(cluster, laggard)
    await cluster.sleep(250)


async def _compaction(cluster: Cluster) -> None:
    def updates() -> Iterator[tuple[bytes, bytes | None]]:
        rng = cluster.world.stream("table")
        for number in range(36):
            if cluster.is_crashable:  # later writes would hide a loss
                yield b"key-%d" % rng.randrange(8), None if number % 5 == 4 else b"%03d" % number * 120

    await cluster.ask(cluster.table.create)
    await cluster.ask(lambda client: cluster.table.write(client, updates()))
    await cluster.sleep(400)


async def _snapshots(cluster: Cluster) -> None:
    laggard = cluster.others(cluster.controller())[0]
    await _write(cluster, "writer", 1)
    cluster.crash(laggard)
    for _ in range(25):
        await cluster.ask(
            lambda client: client.admin.alter_topic(TOPIC, {"segment.ms": 100_000 + cluster.world.now_ms})
        )
    await _rejoin(cluster, laggard)


async def _failover(cluster: Cluster) -> None:
    leader = cluster.others(cluster.controller())[0]
    await cluster.create_topic(TOPIC, [leader, *cluster.others(leader)])
    writer = await cluster.writer(linger_ms=0)
    await cluster.send(writer, TOPIC, 3, size_bytes=900)
    cluster.isolate(leader)
    for _ in range(5):
        writer.send(TOPIC, size_bytes=1_500)
        await cluster.sleep(10)
    cluster.crash(leader)
    await cluster.wait_until(lambda: cluster.leader_of(TOPIC) not in (leader, None), "another replica leads")
    await cluster.send(writer, TOPIC, 2)
    cluster.heal()
    await _rejoin(cluster, leader)
    await cluster.sleep(250)


async def _journal(cluster: Cluster) -> None:
    leader = cluster.others(cluster.controller())[0]
    await cluster.create_topic(TOPIC, [leader, *cluster.others(leader)])
    writer = await cluster.writer(linger_ms=0)
    await cluster.send(writer, TOPIC, 3)
    cluster.isolate(leader)
    writer.send(TOPIC, size_bytes=500)
    await cluster.wait_until(lambda: cluster.leader_of(TOPIC) not in (leader, None), "another replica leads")
    cluster.heal()
    await _rejoin(cluster, leader)
    await cluster.send(writer, TOPIC, 3)
    cluster.power_off(0, 1, 2)
    await _rejoin(cluster, 0, 1, 2)


async def _truncations(cluster: Cluster) -> None:
    leader, topics = cluster.others(cluster.controller())[0], (TOPIC, "second", "third")
    writer = await cluster.writer(linger_ms=0)
    for topic in topics:
        await cluster.create_topic(topic, [leader, *cluster.others(leader)])
        await cluster.send(writer, topic, 2)
    cluster.isolate(leader)
    for topic in topics:
        writer.send(topic, size_bytes=500)
    await cluster.wait_until(
        lambda: all(cluster.leader_of(topic) not in (leader, None) for topic in topics), "other replicas lead"
    )
    cluster.heal()
    await cluster.wait_until(lambda: all(len(cluster.in_sync(topic)) == 3 for topic in topics), "the ISRs are complete")
    for topic in topics:
        await cluster.send(writer, topic, 1)


async def _restarts(cluster: Cluster) -> None:
    await _write(cluster, "first", 5)
    cluster.crash(0)
    await _rejoin(cluster, 0)
    writer = await cluster.writer("second", linger_ms=0)
    cluster.tear_next_flush(1)
    await cluster.send(writer, TOPIC, 2, size_bytes=1_500)
    await _rejoin(cluster, 1)
    await cluster.machine(2).stop()
    await _rejoin(cluster, 2)
    await cluster.send(writer, TOPIC, 2)
    cluster.power_off(0, 1, 2)
    await _rejoin(cluster, 0, 1, 2)


async def _moves(cluster: Cluster) -> None:
    async def move(*replicas: int) -> None:
        await cluster.ask(lambda client: client.admin.move_partitions({(TOPIC, 0): replicas}))
        await _write(cluster, f"writer-{replicas[0]}", 2)
        await cluster.wait_until(lambda: cluster.partition(TOPIC).replicas == replicas, "the move has ended")

    await cluster.create_topic(TOPIC, [0, 1])
    await _write(cluster, "early", 4)
    await cluster.sleep(200)  # for a checkpoint of the log that will be removed
    await move(1, 2)
    await move(0, 2)
    await cluster.finish_moves()


async def _tiering(cluster: Cluster) -> None:
    leader, (follower, laggard) = cluster.controller(), cluster.others(cluster.controller())
    await cluster.create_topic(TOPIC, [leader, follower, laggard], remote_storage_enable="true", local_retention_ms=50)
    await _write(cluster, "early", 2)
    cluster.crash(laggard)
    await _write(cluster, "missed", 5)
    await cluster.wait_until(
        lambda: cluster.replica(leader, TOPIC).log.log_start_offset >= cluster.log_end(leader, TOPIC),
        "all records have left the leader's disk",
    )
    await _rejoin(cluster, laggard)
    await _write(cluster, "late", 1)
    await cluster.sleep(300)


async def _repair(cluster: Cluster) -> None:
    await cluster.create_topic(TOPIC, [0, 1, 2])
    await cluster.send(await cluster.writer(linger_ms=0, compression="none"), TOPIC, 6, size_bytes=300)
    flip_a_bit(cluster, 0, TOPIC, record=1)
    await cluster.wait_until(lambda: 0 not in cluster.in_sync(TOPIC), "the damaged replica has left the ISR")
    await _rejoin(cluster, 0)
    await cluster.sleep(250)


SCRIPTS: Final[Mapping[str, Script]] = {
    "bootstrap": Script(
        title="The first start of a cluster, its first topic and its first records",
        workload=_QUIET,
        play=lambda cluster: _write(cluster, "writer", 2),
        reaches=("raft.founding.founded",),
        includes_start=True,
    ),
    "topics": Script(title="Topics are created, written and deleted", workload=_IDLE, play=_topics, reaches=()),
    "produce": Script(
        title="Idempotent producers, segment rolls and checkpoints",
        workload=_BUSY,
        play=_work,
        reaches=("storage.segment.rolled",),
    ),
    "retention": Script(
        title="Retention deletes closed and active segments",
        workload=_IDLE,
        play=_retention,
        reaches=("storage.retention.deleted_segments", "storage.retention.rolled_active"),
    ),
    "lagging-replica": Script(
        title="A replica restarts its log at the leader's start offset, inside a batch",
        workload=_IDLE,
        play=_lagging_replica,
        reaches=("producer.state.taken_from_leader", "storage.log.begins_inside_batch"),
    ),
    "compaction": Script(title="Compaction rewrites and merges segments", workload=_IDLE, play=_compaction, reaches=()),
    "snapshots": Script(
        title="Metadata snapshots are written, and installed on a lagging voter",
        workload=_QUIET,
        play=_snapshots,
        reaches=("raft.log.compacted", "raft.snapshot.installed"),
        settings={"quorum.snapshot_interval_entries": 10, "quorum.trailing_entries": 0},
    ),
    "groups": Script(
        title="A group member joins, commits offsets and leaves",
        workload=replace(
            _LIGHT,
            members=(GroupMemberOptions(name="member-0", handling_ms_max=5, commit_probability=0.8, idle_ms_max=20),),
        ),
        play=_work,
        reaches=("coordinator.topic.made",),
    ),
    "transactions": Script(
        title="Transactions span partitions and commit a group's offsets",
        workload=replace(_IDLE, transactions=_TRANSACTIONS),
        play=lambda cluster: cluster.sleep(300),
        reaches=("storage.log.first_transaction",),
    ),
    "queues": Script(
        title="A worker accepts, releases and rejects jobs",
        workload=replace(_LIGHT, queue=_QUEUE),
        play=_work,
        reaches=("queue.dead_letters.topic_made",),
    ),
    "failover": Script(
        title="A leader fails with unreplicated records, and truncates them when it returns",
        workload=_IDLE,
        play=_failover,
        reaches=("replication.follower.truncated_by_diverging_epoch", "storage.truncate.whole_segments"),
    ),
    "journal": Script(
        title="A running replica truncates records that its journal holds, and all nodes lose power",
        workload=_IDLE,
        play=_journal,
        reaches=("storage.journal.fenced", "storage.journal.replayed"),
        settings={"data.checkpoint_interval_ms": 600_000},
    ),
    "truncations": Script(
        title="A returning leader truncates several logs together",
        workload=_IDLE,
        play=_truncations,
        reaches=("storage.truncate.together", "storage.journal.fenced"),
        settings={"data.checkpoint_interval_ms": 600_000},
    ),
    "restarts": Script(
        title="Recovery after a kill, a torn write, a shutdown and a power loss of all nodes",
        workload=_QUIET,
        play=_restarts,
        reaches=(
            "storage.recovery.rewritten",
            "storage.recovery.torn_tail_cut",
            "storage.start.clean",
            "storage.journal.replayed",
        ),
        settings={"data.segment_bytes_max": 4_096},  # the torn batch must not start a segment
    ),
    "moves": Script(
        title="A partition moves away from its leader, and back",
        workload=_IDLE,
        play=_moves,
        reaches=("controller.move.leader_removed", "replication.removal.deleted"),
    ),
    "tiering": Script(
        title="Segments are uploaded and deleted locally, and a replica restarts its log after them",
        workload=_IDLE,
        play=_tiering,
        reaches=("tiering.local_start.advanced", "producer.state.taken_from_leader"),
        settings=TIERING_SETTINGS,
    ),
    "repair": Script(
        title="A leader's damaged log is quarantined, and fetched again",
        workload=_IDLE,
        play=_repair,
        reaches=("storage.quarantine.while_running", "replication.damaged_log.refetched"),
        settings={"scrub.enabled": True, "scrub.interval_ms": 1_000},
    ),
}
