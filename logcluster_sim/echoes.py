"""Late duplicates (echoes) of transaction and schedule requests.

A network or a stalled broker may delay a request until long after the client has retried. The late request must affect
its own transaction or nothing (KIP-890). This module records calls as they were sent, and can resend them from a
separate process.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from grpc.aio import AioRpcError

from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.wire.gen.logcluster.v1 import data_pb2, groups_pb2, queues_pb2
from logcluster.wire.status import error_from_rpc

if TYPE_CHECKING:
    from logcluster_sim.process import Process

CALL_TIMEOUT_MS: Final = 2_000
REMEMBERED_MAX: Final = 200
ABOUT_TRANSACTIONS: Final = frozenset(
    {
        "InitTransactions",
        "EndTransaction",
        "AddToTransaction",
        "WriteMarkers",
        "EndOffsets",
        "EndSettlements",
        "Produce",
        "CommitOffsets",
        "SettleRecords",
    }
)

ABOUT_SCHEDULES: Final = frozenset(
    {"ScheduleRecords", "CancelSchedules", "CreateRecurringSchedule", "DeleteRecurringSchedule"}
)


@dataclass(frozen=True, slots=True)
class HeardCall:
    """A recorded unary call."""

    endpoint: Endpoint
    path: str
    message: bytes

    @property
    def method(self) -> str:
        """Without its service."""
        return self.path.rpartition("/")[2]


class Echoes:
    """Records calls and resends them.

    Args:
        on_call: called with every transaction or schedule call.
    """

    def __init__(self, on_call: Callable[[HeardCall], None] | None = None) -> None:
        self.calls: deque[HeardCall] = deque(maxlen=REMEMBERED_MAX)
        self._on_call = on_call
        self._is_own = False

    @contextmanager
    def listening(self) -> Iterator[None]:
        """The block in which every lane of the interpreter is heard."""
        original = LaneChannel.start

        def start(channel: LaneChannel, call: Any, path: str, message: bytes | None, **options: Any) -> None:
            if message is not None and not self._is_own:
                self._hear(HeardCall(channel.endpoint, path, message))
            original(channel, call, path, message, **options)

        LaneChannel.start = start  # type: ignore[method-assign, assignment]
        try:
            yield
        finally:
            LaneChannel.start = original  # type: ignore[method-assign]

    def _hear(self, call: HeardCall) -> None:
        if call.method not in ABOUT_TRANSACTIONS | ABOUT_SCHEDULES:
            return
        if call.method == "Produce" and not data_pb2.ProduceRequest.FromString(call.message).transactional_id:
            return
        if call.method == "CommitOffsets" and not groups_pb2.CommitOffsetsRequest.FromString(call.message).HasField(
            "transaction"
        ):
            return
        if call.method == "SettleRecords" and not queues_pb2.SettleRecordsRequest.FromString(call.message).HasField(
            "transaction"
        ):
            return
        self.calls.append(call)
        if self._on_call is not None:
            self._on_call(call)

    async def repeat(self, call: HeardCall, channels: ChannelPool) -> LogClusterError | None:
        """Send a call again, byte for byte, to whom it was sent; returns how it was refused."""
        method = channels.channel(call.endpoint).unary_unary(call.path, bytes, bytes)
        self._is_own = True
        try:
            answer = method(call.message, timeout=CALL_TIMEOUT_MS / 1000)
        finally:
            self._is_own = False
        try:
            await answer
        except AioRpcError as error:
            return error_from_rpc(error)
        return None


def channels_of(process: Process) -> ChannelPool:
    """Connections of a process that repeats calls; to be closed."""
    return ChannelPool(clock=process.clock, network=process.network)
