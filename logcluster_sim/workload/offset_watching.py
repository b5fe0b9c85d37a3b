"""A client outside the group that repeatedly fetches its committed offsets, which must never be stale.

It keeps using the coordinator that it knows for as long as that responds, so it is the first to reach a coordinator
that does not know that it was replaced.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Final

from logcluster.client.client import Client
from logcluster.client.group.commits import Position
from logcluster.client.group.coordinator import CoordinatorCalls
from logcluster.client.group.membership import AssignedPartition, to_assignment
from logcluster.model.errors import LogClusterError
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.group_ledger import GroupLedger
from logcluster_sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

INTERVAL_MS_MAX: Final = 150
CALL_TIMEOUT_MS: Final = 1_500


class OffsetWatchingActor(Actor):
    """Fetches committed offsets and has the ledger check them."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str, group_ledger: GroupLedger) -> None:
        super().__init__(world, ledger, rng, name)
        self._group_ledger = group_ledger

    async def work(self, client: Client, process: Process) -> None:
        calls = CoordinatorCalls(client._open())
        while not self.is_stopping:
            await self.rest(process, self.rng.randint(1, INTERVAL_MS_MAX))
            before = self._group_ledger.acknowledged(self._group_ledger.partitions())
            if not before:
                continue
            request = pb.FetchOffsetsRequest(group=self._group_ledger.group, topics=to_assignment(before).topics)
            try:
                response: pb.FetchOffsetsResponse = await calls.call(
                    request.group, lambda stub: stub.FetchOffsets, request, timeout_ms=CALL_TIMEOUT_MS
                )
            except LogClusterError as error:
                self.ledger.count("group-fetch", type(error).__name__)
                continue
            self.ledger.count("group-fetch", "ok")
            found = {
                AssignedPartition(item.topic, item.topic_id, item.partition): Position(item.offset, None)
                for item in response.offsets
                if item.HasField("offset")
            }
            # Of a topic that was deleted the offsets may be gone.
            self._group_ledger.note_fetched({key: offset for key, offset in before.items() if key in found}, found)
