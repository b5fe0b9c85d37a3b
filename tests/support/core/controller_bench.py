"""A controller at the bench: requests are handled and replayed at once, as if committed."""

from __future__ import annotations

from dataclasses import replace
from random import Random

from logcluster.core.controller.controller import Controller, ControllerConfig
from logcluster.core.controller.requests import (
    AlterPartition,
    AlterPartitions,
    CreateTopics,
    FenceBroker,
    Heartbeat,
    IsrMember,
    NewTopic,
    RegisterBroker,
)
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import EMPTY, MetadataImage

CLUSTER_ID = "cluster"
FOUNDED = replace(EMPTY, feature_level=FEATURE_LEVEL_MAX)
"""A controller is active only at a level that this version runs at."""


class Bench:
    """Brokers are given by number; the clock stands unless a test moves `now_ms`."""

    def __init__(self, brokers: int = 0, *, seed: int = 1, image: MetadataImage = FOUNDED, **options) -> None:
        self.now_ms = 0
        self.index = image.offset
        self.log = []
        config = ControllerConfig(cluster_id=CLUSTER_ID, **options)
        self.controller = Controller(image, config=config, random=Random(seed), now_ms=0)
        for broker_id in range(brokers):
            self.join(broker_id)

    @property
    def image(self) -> MetadataImage:
        return self.controller.image

    def do(self, request):
        result = self.step(request)
        while result.more is not None:
            result = self.step(result.more)
        return result.response

    def step(self, request):
        """One entry at most; what is left is in the result."""
        result = self.controller.handle(request, now_ms=self.now_ms, index=self.index + 1)
        if result.records:
            self.do_records(result.records)
        return result

    def do_records(self, records):
        """An entry of the log, whoever wrote it."""
        self.index += 1
        self.controller.replay(records, index=self.index, term=1)
        self.log.append((self.index, records))
        self.controller.check()

    def register(
        self, broker_id, *, incarnation=b"a", directory=None, previous=None, cluster_id=CLUSTER_ID, rack="", **options
    ):
        return self.do(
            RegisterBroker(
                cluster_id=cluster_id,
                broker_id=broker_id,
                incarnation_id=incarnation,
                directory_id=directory or b"disk%d" % broker_id,
                host="127.0.0.1",
                grpc_port=1,
                lane_port=2,
                http_port=3,
                rack=rack,
                previous_broker_epoch=previous,
                **options,
            )
        ).broker_epoch

    def epoch(self, broker_id):
        return self.image.brokers[broker_id].broker_epoch

    def beat(self, broker_id, *, offset=None, **options):
        return self.do(
            Heartbeat(
                broker_id=broker_id,
                broker_epoch=self.epoch(broker_id),
                metadata_offset=self.index if offset is None else offset,
                **options,
            )
        )

    def join(self, broker_id, **options):
        self.register(broker_id, **options)
        self.beat(broker_id)

    def fence(self, broker_id):
        self.do(FenceBroker(broker_id=broker_id, broker_epoch=self.epoch(broker_id), reason="test"))

    def crash(self, broker_id):
        """The process dies and the controller has proof of it."""
        self.controller.sessions.record_disconnect(broker_id, broker_epoch=self.epoch(broker_id), now_ms=self.now_ms)
        self.controller.sessions.record_exit(broker_id, broker_epoch=self.epoch(broker_id))
        self.run_due()

    def restart(self, broker_id, *, clean=False, incarnation=b"b", directory=None):
        previous = self.epoch(broker_id) if clean else None
        self.register(broker_id, incarnation=incarnation, directory=directory, previous=previous)
        self.beat(broker_id)

    def run_due(self):
        for request in self.controller.due(self.now_ms):
            self.do(request)

    def topic(self, name="t", *, assignments=((0, 1, 2),), **config):
        (result,) = self.do(
            CreateTopics(
                topics=(
                    NewTopic(
                        name=name,
                        assignments=assignments,
                        config={key.replace("_", "."): value for key, value in config.items()},
                    ),
                )
            )
        )
        assert result.error is None, result.error
        return result.topic_id

    def part(self, name="t", index=0):
        return self.image.topic_by_name(name).partitions[index]

    def alter(self, in_sync, *, name="t", sender=None, epochs=None, **changes):
        """Propose in-sync replicas as the leader would; `epochs` replaces broker epochs of members."""
        part = self.part(name)
        sender = part.leader_id if sender is None else sender
        members = tuple(
            IsrMember(
                broker_id=member,
                broker_epoch=(epochs or {}).get(member, self.epoch(member) if member in self.image.brokers else 0),
            )
            for member in in_sync
        )
        fields = {
            "topic_id": part.topic_id,
            "partition": part.partition,
            "leader_epoch": part.leader_epoch,
            "partition_epoch": part.partition_epoch,
            "new_in_sync_replicas": members,
            **changes,
        }
        (result,) = self.do(
            AlterPartitions(broker_id=sender, broker_epoch=self.epoch(sender), partitions=(AlterPartition(**fields),))
        )
        return result
