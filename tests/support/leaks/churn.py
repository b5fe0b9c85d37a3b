"""Rounds of traffic and faults on a simulated cluster, with a census of the brokers that are never stopped."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, ExitStack, closing, contextmanager
from unittest import mock

from logcluster.model.epochs import LeaderEpochHistory
from logcluster.model.internal_topics import is_internal
from logcluster.record.control import ControlType, read_marker
from logcluster.storage.fillers import is_filler
from logcluster.storage.kv_store import MemoryKeyValueStore
from logcluster.storage.log_flush import PendingFlush
from logcluster.storage.segment import segment_stem
from logcluster.testing import pending
from logcluster_sim.event_loop import CURRENT_PROCESS
from logcluster_sim.invariants.view import hosted_partitions
from logcluster_sim.log_capture import captured
from logcluster_sim.world import World, WorldOptions
from support.leaks import traffic
from support.leaks.census import assert_flat, growth, module_state, take_census

PROTOCOLS = ("native", "kafka", "amqp", "mqtt", "sqs")
HOUR_MS = 3_600_000
INTERVALS_MAX = 4
SEGMENT_BYTES = 1_024
SNAPSHOT_ENTRIES = 10
DELETIONS_REMEMBERED = 16
"""More than a round has, because coordinators clean up only after deletions that are still remembered."""
SETTINGS = {
    **{f"{section}.partitions": 1 for section in ("groups", "transactions", "queues", "schedules", "mqtt")},
    "groups.initial_rebalance_delay_ms": 0,
    "groups.offsets_retention_ms": 60_000,
    "groups.offsets_retention_check_interval_ms": 1_000,
    "groups.cache_keys_max": 0,
    "groups.rewrite_bytes_min": SEGMENT_BYTES,
    "transactions.id_expiration_ms": 60_000,
    "transactions.id_expiration_check_interval_ms": 1_000,
    "broker.producer_id_expiration_ms": 60_000,
    "broker.retention_check_interval_ms": 1_000,
    "broker.compaction_check_interval_ms": 1_000,
    "broker.leader_rebalance_interval_ms": 200,
    "broker.session_timeout_ms": HOUR_MS,  # no broker is fenced for standing still
    "data.checkpoint_interval_ms": 1_000,
    "node.clock_jump_grace_ms": 1,  # the clocks jump on purpose
    "data.segment_bytes_max": SEGMENT_BYTES,
    "data.tail_cache_bytes_max": 0,
    "quorum.snapshot_interval_entries": SNAPSHOT_ENTRIES,
    "quorum.trailing_entries": 0,
}
LIMITS = {
    "protocols.encoded_partitions.KEPT_MAX": 1,
    "broker.catalog.client.RELEASED_OWNERS_MAX": 1,
    "broker.catalog.feed.HISTORY_RECORDS_MAX": 10,
    "broker.controller.sessions.TAIL_ENTRIES_MAX": 10,
    "broker.requests.access.DECISIONS_REMEMBERED_MAX": 1,
    "broker.requests.access.MQTT_DECISION_BYTES_MAX": 1,
    "core.compaction.plan._TIME_STEPS": 1,
    "core.metadata.image.DELETED_TOPIC_IDS_REMEMBERED_MAX": DELETIONS_REMEMBERED,
    "protocols.mqtt.core.cursors.VALID_KEYS_MAX": 1,
    "core.queues.counts.QUEUES_MAX": 1,
    "core.replication.append_times.PERIODS_MAX": 4,
    "core.replication.append_times._PERIODS_AFTER_MERGE": 3,
    "rpc.admission.PEERS_MAX": 1,
    "rpc.grpc_intake.SIZES_REMEMBERED_MAX": 1,
}
"""The limits of caches and histories, low enough to be reached during the warm-up. A cache without one is a leak."""


@contextmanager
def low_limits():
    with ExitStack() as stack:
        for name, value in LIMITS.items():
            stack.enter_context(mock.patch(f"logcluster.{name}", value))
        yield


def _is_simulator(module):
    return module.startswith(("logcluster_sim.", "logcluster.testing.", "support.leaks."))


def _is_foreign(kind):
    """The keys of the stores are counted separately. A compacted log keeps one leader epoch per election, and the
    flusher's last flush has a copy of them."""
    return _is_simulator(kind.__module__) or kind in (MemoryKeyValueStore, LeaderEpochHistory, PendingFlush)


def _variation(name):
    """The newest segment is never compacted, and the newest entries are not in a snapshot."""
    if name.startswith(("bytes of", "length of WrittenSnapshot.payload", "length of RaftLog._entries[]")):
        return 2 * SEGMENT_BYTES  # the part that is left over moves the start of the next one too
    return SNAPSHOT_ENTRIES if name in ("keys of the store quorum", "length of RaftLog._entries") else 0


class Churn:
    """A cluster whose first two brokers survive. Brokers 2 and 3, if there are any, are killed in turn."""

    def __init__(self, *, brokers, settings=SETTINGS, seed=1):
        options = {f"serves_{protocol}": True for protocol in PROTOCOLS[1:]}
        self.world = World(seed, WorldOptions(brokers=brokers, settings=settings, **options))
        self.survivors = range(min(brokers, 2))
        self.round_count = 0
        self._resident = self.world.process("resident", clock=self.world.driver.clock)
        self._kept_open = AsyncExitStack()
        self._configured = set()

    def run(self, script):
        world, failures = self.world, []
        world.on_unexpected = lambda message, error: failures.append(f"{message}: {error!r}")

        async def main():
            await world.start()
            await self._make_controller()
            await self.as_resident(self._settle_in())
            return await script()

        with captured(world):
            result = world.run(main, time_ms_max=1_000 * HOUR_MS)
        assert not failures
        return result

    def assert_no_leaks(self, one_round, *, rounds):
        """Count after a warm-up and after each interval. `one_round` is awaited `rounds` times before each count.

        Calls in flight can rise twice by chance, so what has grown gets further intervals in which to stop.
        """
        counts = {broker_id: [] for broker_id in self.survivors}

        def is_flat():
            return all(len(one) > 2 and not growth(one, rounds=rounds, variation=_variation) for one in counts.values())

        async def script():
            while len(counts[0]) <= INTERVALS_MAX and not is_flat():
                for _ in range(rounds):
                    self.round_count += 1
                    await one_round()
                    await self.as_resident(self._configure_topics())
                await self.let_state_expire()
                for broker_id, series in counts.items():
                    series.append(self.census(broker_id).counts)

        with low_limits():
            self.run(script)
        for series in counts.values():
            assert_flat(series, rounds=rounds, variation=_variation)
        return counts[0][-1]

    async def _wait(self, condition):
        await self.world.wait(condition, timeout_ms=60_000, what="the cluster has settled")

    async def as_resident(self, work):
        """Run in the client process whose connections stay open."""
        return await self._resident.spawn(work, name="work")

    async def _settle_in(self):
        self.client = await self._kept_open.enter_async_context(self.world.connect(self._resident))
        for topic in (traffic.TOPIC, "mqtt"):
            await self.client.admin.create_topic(topic, partitions=1, config={"retention.ms": 300_000})
        for _ in range(DELETIONS_REMEMBERED):
            await self.client.admin.create_topic("deleted", partitions=1, replication_factor=1)
            await self.client.admin.delete_topic("deleted")
        site = self._site(self._resident, 0)
        self._amqp = await traffic.Amqp.open(site)
        self._mqtt = await traffic.Mqtt.open(site, "resident", expiry_s=0)

    async def _configure_topics(self):
        """By default, a log may double between two compactions, which would hide slow growth."""
        for topic in sorted(set(filter(is_internal, self._image().topic_ids)) - self._configured):
            await self.client.admin.alter_topic(topic, {"min.cleanable.dirty.ratio": 0})
            self._configured.add(topic)

    def _image(self):
        return self.world.nodes[0].node.context.image()

    def _site(self, process, broker_id):
        node = self.world.nodes[broker_id]
        endpoints = {name: getattr(node, f"{name}_endpoint") for name in PROTOCOLS[1:]}
        return traffic.Site(process.network, process.clock, endpoints)

    # -- traffic --------------------------------------------------------------------------------------------------

    async def visit_all(self, *, drops):
        for protocol in PROTOCOLS:
            await self.visit(protocol, drops=drops)

    async def use_open_connections(self):
        name = f"resident-{self.round_count:04}"
        await self.as_resident(traffic.visit_native(self.client, name))
        await self.as_resident(self._amqp.use_queues(name, finishes=True))
        await self.as_resident(self._mqtt.use_topics(name, finishes=True))

    async def visit(self, protocol, *, drops):
        """Each visit comes from a new host, with new names of a constant length."""
        name = f"{protocol}-{int(drops)}-{self.round_count:04}"
        process = self.world.process(name, clock=self.world.driver.clock)
        interrupted = asyncio.get_running_loop().create_future()

        async def interrupt():
            interrupted.set_result(None)
            await asyncio.Event().wait()

        async def native():
            async with self.world.connect(process) as client:
                await traffic.visit_native(client, name, interrupt=interrupt if drops else None, timeout_ms=1_000)

        if protocol == "native":
            work = native()
        else:
            work = getattr(traffic, f"visit_{protocol}")(self._site(process, 0), name, drops=drops)
        done, _ = await asyncio.wait([process.spawn(work, name="visit"), interrupted], return_when="FIRST_COMPLETED")
        done.pop().result()
        if interrupted.done():
            process.kill()
            await self.as_resident(self.client.admin.delete_topic(name))
            await self.world.sleep_ms(1_200)  # the transaction must time out while the deletion is remembered

    # -- faults and time ------------------------------------------------------------------------------------------

    async def move(self, targets):
        """Give each topic's partition these replicas, and wait until the first one leads."""
        admin = self.client.admin
        moves = await self.as_resident(admin.move_partitions({(topic, 0): ids for topic, ids in targets.items()}))
        assert {move.state for move in await self.as_resident(admin.wait_for_moves(moves))} == {"completed"}
        await self._wait_for_leaders(targets)

    async def _wait_for_leaders(self, topics):
        def is_settled():
            partitions = [self._image().topic_by_name(topic).partitions[0] for topic in topics]
            nodes = [machine.node for machine in self.world.nodes.values()]
            return not pending.leadership_changes(nodes) and all(
                one.leader_id == one.replicas[0] and len(one.in_sync_replicas) == len(one.replicas)
                for one in partitions
            )

        await self._wait(is_settled)

    async def kill(self, broker_id):
        """Kill a broker, and wait until it is in sync and leads its partitions again."""
        node = self.world.nodes[broker_id]
        node.crash()
        await self._wait(lambda: node.is_active)
        await self._wait_for_leaders([topic for topic in self._image().topic_ids if is_internal(topic)])

    async def let_state_expire(self):
        """Pass the fixed lifetimes: ten minutes for most state, and an hour by the wall clock for tombstones.

        One expiry starts the next, as when a session ends, then its group, and then the group's tombstone. The
        processes stand still for most of the time, because idle minutes would cost more than all the traffic.
        """
        world = self.world
        processes = [self._resident, *(node.process for node in world.nodes.values())]
        await world.sleep_ms(2_000)
        for _ in range(3):
            for process in processes:
                process.pause()
            await world.sleep_ms(11 * 60_000)
            for process in processes:
                process.clock.skew_ms += HOUR_MS
                process.resume()
            await world.sleep_ms(1_000)
            await self._make_controller()
            await world.sleep_ms(5_000)

    async def _make_controller(self):
        """Let broker 0 be the controller, whose state would otherwise come and go between two counts."""
        machines = self.world.nodes.values()
        await self._wait(lambda: sum(machine.node.raft.is_leader for machine in machines) == 1)
        for machine in list(machines)[1:]:
            if machine.node.raft.is_leader:
                await machine.process.spawn(machine.node.raft.transfer_leadership(0), name="transfer")
        await self._wait(lambda: self.world.nodes[0].node.raft.is_leader)

    # -- counting -------------------------------------------------------------------------------------------------

    def census(self, broker_id):
        """Count a broker's objects, timers and stored keys, and the bytes and stray files of its logs."""
        machine = self.world.nodes[broker_id]
        assert machine.starts == 1, "a restart would hide a leak"
        lane = machine.node.listeners.lane
        for path in lane._registered:  # otherwise the first call of a rare method looks like growth
            lane.method(path)
        timers = [timer for *_, timer in self.world.loop._timers if not timer.cancelled()]
        roots = {
            "node": machine.node,
            "tasks": [task for task in machine.process.tasks if not task.done()],
            "timers": [timer for timer in timers if timer._context.get(CURRENT_PROCESS) is machine.process],
            **module_state(is_foreign=_is_simulator),
        }
        logs = {one.topic: one.log for one in hosted_partitions(machine.node).values() if one.log.log_end_offset}
        without = [part for log in logs.values() for part in _parts_of(log)]
        census = take_census(roots, is_foreign=_is_foreign, without=without)
        for name, store in machine.stores.items():
            census.counts[f"keys of the store {name}"] = sum(1 for _ in store.scan(b"", b"\xff" * 8))
        for topic, log in logs.items():
            census.counts.update({f"{name} of {topic}": count for name, count in _count_log(log, machine.disk).items()})
        return census


def _parts_of(log):
    """These vary with the contents of the log, so `_count_log` judges them, and not the census of objects."""
    segments, history = log.files.segments.segments, log._history
    return [segments, *segments, log._snapshots, history.epochs, history.known_epochs, log.compaction._memory]


def _count_log(log, disk):
    """Compaction keeps every abort marker, and one header of each leader epoch. Their bytes are not counted.

    Nor are fillers, because each belongs to the batch after it.
    """
    size_bytes, epochs = 0, set()
    for header, data in _batches(log):
        marker = read_marker(data, header) if header.is_control else None
        if header.leader_epoch in epochs and not (marker and marker.control_type is ControlType.ABORT):
            size_bytes += header.size_bytes
        epochs.add(header.leader_epoch)
    stems = {segment_stem(segment.base_offset) for segment in log.files.segments.segments}
    names = [name for name in disk.list(log.directory) if name[0].isdigit()]
    return {
        "bytes": size_bytes,
        "stray files": sum(name.partition(".")[0] not in stems for name in names),
        "stray leader epochs": len(log.leader_epochs) - len(epochs),
        "remembered compactions": len(log.compaction._memory.state.passed),
    }


def _batches(log):
    for segment in log.files.segments.segments:
        with closing(segment.open_for_read()) as file:
            scan = segment.scan(file, epochs=log.leader_epochs)
            for position, header in scan:
                start = position - scan.chunk_position
                if not is_filler(header):
                    yield header, bytes(scan.chunk[start : start + header.size_bytes])
