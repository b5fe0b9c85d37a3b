"""Takes a decommissioned broker out of the metadata quorum, after promoting another broker in its place.

Nothing is stored but the size that the quorum should keep. The voter set shows which step is next, so a new controller
continues where the last one stopped.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from typing import Final, NamedTuple

import grpc

from logcluster.broker.controller.quorum_changes import QuorumChanges, VoterChange
from logcluster.broker.metadata.controller_client import Channels
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.model.moves import name_brokers
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2, controller_pb2_grpc

PROBE_TIMEOUT_MS: Final = 1_000


class Candidates(NamedTuple):
    """The brokers that can become voters, best first, and those that could not be asked."""

    able: list[int]
    unknown: set[int]


class VoterHandover:
    """Replaces leaving voters, one change at a time.

    Args:
        voters: returns the node IDs of the voters.
    """

    def __init__(self, changes: QuorumChanges, voters: Callable[[], Sequence[int]], channels: Channels) -> None:
        self.voters = voters
        self._changes = changes
        self._channels = channels

    async def candidates(self, image: MetadataImage, leaving: Set[int]) -> Candidates:
        """Find the staying brokers with the controller role. Those in a rack and a machine without a voter are best."""
        voters = self.voters()
        others = [broker for one, broker in image.brokers.items() if one not in voters and one not in leaving]
        async with TaskScope("candidates") as scope:
            probes = [scope.spawn(self._has_controller_role(one), name=f"broker-{one.broker_id}") for one in others]
            roles = [await probe for probe in probes]
        staying = [image.brokers[one] for one in voters if one in image.brokers and one not in leaving]

        def rank(broker: BrokerRegistration) -> tuple[int, int, int]:
            in_rack = sum(voter.rack == broker.rack for voter in staying)
            return in_rack, sum(voter.machine_name == broker.machine_name for voter in staying), broker.broker_id

        able = sorted((broker for broker, has_role in zip(others, roles, strict=True) if has_role), key=rank)
        unknown = {broker.broker_id for broker, has_role in zip(others, roles, strict=True) if has_role is None}
        return Candidates([broker.broker_id for broker in able], unknown)

    async def _has_controller_role(self, broker: BrokerRegistration) -> bool | None:
        if not broker.is_active:
            return None
        channel = self._channels.channel(Endpoint(broker.host, broker.lane_port))
        stub: controller_pb2_grpc.NodeServiceAsyncStub = controller_pb2_grpc.NodeServiceStub(channel)
        try:
            return (await stub.Probe(controller_pb2.ProbeRequest(), timeout=PROBE_TIMEOUT_MS / 1000)).is_controller
        except grpc.aio.AioRpcError:
            return None

    async def advance(self, image: MetadataImage, broker_id: int, *, long_gone: Set[int]) -> str:
        """Make the next change for a leaving voter, and wait for its commit. Return what prevents it, if anything.

        Args:
            long_gone: offline brokers that are not worth waiting for.
        """
        intents = image.balance
        change, node_id = VoterChange.REMOVE, broker_id
        if len(self.voters()) <= intents.decommissions[broker_id].voter_count:
            able, unknown = await self.candidates(image, intents.leaving.keys())
            if able:
                change, node_id = VoterChange.ADD, able[0]
            elif awaited := sorted(unknown - long_gone):
                return f"{name_brokers(awaited)} to come back, as a possible replacement in the quorum"
        try:
            while not await self._changes.change(change, node_id):
                pass  # each call waits for up to a second
        except LogClusterError as error:
            return f"the quorum to {change.value} voter {node_id}: {error.message}"
        return ""
