"""A controller driver over a quorum that commits when the test says so."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from random import Random

from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.controller.probing import Outcome
from logcluster.broker.raft.ports import CommittedEntry, Leadership
from logcluster.core.controller.controller import ControllerConfig
from logcluster.core.controller.requests import CreateTopics, Heartbeat, NewTopic, RegisterBroker
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.records import FeatureLevelRecord
from logcluster.core.raft.messages import Voter
from logcluster.wire.records import encode_batch


class SteppedClock:
    """Time moves when the test says so; `monotonic_ms` alone."""

    def __init__(self):
        self.ms = 0
        self.sleepers = []

    def now_ms(self):
        return self.ms

    def monotonic_ms(self):
        return self.ms

    async def sleep_ms(self, delay_ms):
        future = asyncio.get_running_loop().create_future()
        self.sleepers.append((self.ms + delay_ms, future))
        await future

    async def advance(self, delay_ms):
        self.ms += delay_ms
        due, self.sleepers = (
            [one for one in self.sleepers if one[0] <= self.ms],
            [one for one in self.sleepers if one[0] > self.ms],
        )
        for _, future in due:
            if not future.done():
                future.set_result(None)
        await settle()


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


@dataclass
class Prober:
    outcome: Outcome = field(default_factory=Outcome)
    probed: int = 0

    async def probe(self, broker):
        self.probed += 1
        return self.outcome


def founding(level):
    return encode_batch([FeatureLevelRecord(feature_level=level)], feature_level=level)


class ManualQuorum:
    """One node that leads; entries wait for `commit`. With a `level`, its first entry founds the cluster at it."""

    def __init__(self, driver, level):
        self.level = level
        self.proposed = {}
        self.driver = driver
        self.is_leader = False
        self.leader_id = None
        self.term = 0
        self.log = []
        self.committed = 0
        self.snapshots = []
        self.refuse = None
        self.is_transferring = False
        self.voters = (Voter(0, b"0" * 16),)
        driver.attach(self)

    @property
    def applied_index(self):
        return self.committed

    @property
    def last_log_index(self):
        return len(self.log)

    def lead(self):
        """Win an election and commit the quorum's own first entry, which the driver does not see."""
        self.term += 1
        self.log.append((self.term, founding(self.level)) if self.level and not self.log else None)
        self.commit()
        self.is_leader, self.leader_id = True, 0
        self.driver.on_leadership(Leadership(term=self.term, leader_id=0, is_leader=True))

    def lose(self, leader_id=None):
        self.is_leader, self.leader_id = False, leader_id
        self.driver.on_leadership(Leadership(term=self.term, leader_id=leader_id, is_leader=False))

    def truncate(self):
        del self.log[self.committed :]

    def propose_nowait(self, payload):
        if self.refuse is not None:
            raise self.refuse
        self.log.append((self.term, payload))
        self.proposed[len(self.log)] = future = asyncio.get_running_loop().create_future()
        return len(self.log), future

    def commit(self):
        entries = [
            CommittedEntry(index=index, term=entry[0], payload=entry[1])
            for index, entry in enumerate(self.log, 1)
            if index > self.committed and entry is not None
        ]
        self.committed = len(self.log)
        if entries:
            for _ in self.driver.on_committed(entries) or ():
                pass
        while self.proposed:
            index, future = self.proposed.popitem()
            future.set_result(index)

    def entries(self):
        """The controller's entries by index."""
        return [(index, entry) for index, entry in enumerate(self.log, 1) if entry is not None]

    def compact(self, index, snapshot_payload):
        self.snapshots.append((index, snapshot_payload))


class World:
    def __init__(self, *, level=FEATURE_LEVEL_MAX, **options):
        self.clock = SteppedClock()
        self.prober = Prober()
        self.driver = ControllerDriver(
            node_id=0,
            clock=self.clock,
            prober=self.prober,
            random=Random(1),
            **{"config": ControllerConfig(cluster_id="c"), **options},
        )
        self.quorum = ManualQuorum(self.driver, level)

    def register(self, broker_id=1, incarnation=b"i"):
        return self.driver.submit_nowait(
            RegisterBroker(
                cluster_id="c",
                broker_id=broker_id,
                incarnation_id=incarnation,
                directory_id=b"d%d" % broker_id,
                host="h",
                grpc_port=1,
                lane_port=2,
                http_port=3,
            )
        )

    def join(self, broker_id=1, incarnation=b"i"):
        """Register, open a session and be unfenced; returns the feed."""
        future = self.register(broker_id, incarnation)
        self.quorum.commit()
        feed = self.driver.open_session(self.beat(broker_id, future.result().broker_epoch), metadata_term=0)
        self.quorum.commit()
        return feed

    def beat(self, broker_id, broker_epoch, **options):
        return Heartbeat(
            broker_id=broker_id, broker_epoch=broker_epoch, metadata_offset=self.driver.committed.offset, **options
        )


def create(name="t"):
    return CreateTopics(topics=(NewTopic(name=name, replication_factor=1),))
