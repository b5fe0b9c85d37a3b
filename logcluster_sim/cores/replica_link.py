"""A replica stream between a follower and a leader. It is ordered in both directions and can break at any time.

Both ends are production code: `ReplicaStream` is the caller and `ReplicationServicer` the server. This module is the
transport between them. Messages in flight are lost when the stream breaks. Each end notices the break independently,
the leader possibly much later.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Self, cast

import grpc

from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.node.services.replication_service import ReplicationServicer
from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb
from logcluster.wire.replica_messages import PartitionUpdate, Reports, read_request, read_response

if TYPE_CHECKING:
    from logcluster_sim.cores.process_loop import ProcessLoop
    from logcluster_sim.cores.sim_broker import SimBroker


class StreamEnd[Message]:
    """One end of a stream: the part of `rpc.lane.streams.MessageStream` that `ReplicaFeed` and `ReplicaStream` use."""

    def __init__(self, loop: ProcessLoop, send: Callable[[bytes], None], read: Callable[[bytes], Message]) -> None:
        self._loop = loop
        self._send = send
        self._read = read
        self._arrived: deque[bytes] = deque()
        self._waiter: asyncio.Future[None] | None = None
        self._is_over = False
        self._failure: BaseException | None = None
        self._take: Callable[[bytes], bool] = lambda _payload: False
        self._fill: Callable[[], None] | None = None
        self._is_to_fill = False

    def arrive(self, payload: bytes) -> None:
        """Take a message in. Called in the process."""
        if self._is_over or (not self._arrived and self._failure is None and self._is_taken(payload)):
            return
        self._arrived.append(payload)
        self._wake()

    def _is_taken(self, payload: bytes) -> bool:
        try:
            return self._take(payload)
        except Exception as error:  # noqa: BLE001 - as the lane does
            self.fail(error)
            return True

    def end(self) -> None:
        """Nothing more will arrive. Called in the process."""
        self._is_over = True
        self._wake()

    def run_directly(self, take: Callable[[bytes], bool], fill: Callable[[], None]) -> None:
        """Exchange messages without a task."""
        self._take, self._fill = take, fill
        self.write_soon()

    def write_soon(self) -> None:
        """Have `fill` called."""
        if self._fill is not None and not self._is_to_fill:
            self._is_to_fill = True
            self._loop.call_soon(self._fill_now, self._fill)

    def _fill_now(self, fill: Callable[[], None]) -> None:
        self._is_to_fill = False
        if not self._is_over:
            try:
                fill()
            except Exception as error:  # noqa: BLE001 - as the lane does
                self.fail(error)

    def send_now(self, parts: Sequence[bytes]) -> None:
        """Send one message."""
        self._send(b"".join(parts))

    def fail(self, error: BaseException) -> None:
        """Raise it to the reader."""
        self._failure = error
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        while not self._arrived and self._failure is None:
            if self._is_over:
                raise self._reason()
            self._waiter = self._loop.create_future()
            await self._waiter
        if self._failure is not None:
            raise self._failure
        return self._read(self._arrived.popleft())

    def _reason(self) -> BaseException:
        return StopAsyncIteration()


class FollowerEnd(StreamEnd[pb.ReplicateResponse | list[PartitionUpdate]]):
    """The follower's end of the stream."""

    def __init__(self, link: ReplicaLink, loop: ProcessLoop) -> None:
        super().__init__(loop, link.send_up, read_response)
        self._link = link
        self._is_cancelled = False

    async def write(self, request: pb.ReplicateRequest) -> None:
        """Send it; the stream may be over without anybody here knowing."""
        if self._is_over:
            raise asyncio.InvalidStateError("the stream is closed")
        self._link.send_up(request.SerializeToString())

    def cancel(self) -> bool:
        """Give the stream up."""
        if self._is_over:
            return False
        self._is_cancelled = True
        self._arrived.clear()
        self.end()
        self._link.break_off()
        return True

    def cancelled(self) -> bool:
        """Whether `cancel` ended it."""
        return self._is_cancelled

    def _reason(self) -> BaseException:
        if self._is_cancelled:
            return asyncio.CancelledError()
        nothing = grpc.aio.Metadata()
        return grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, nothing, nothing, "the stream broke")


class ReplicaLink:
    """A stream from a follower process to a leader process."""

    def __init__(self, follower: SimBroker, leader: SimBroker) -> None:
        self._world = follower.world
        self._follower = follower
        self._leader = leader
        self._follower_process = follower.process
        self._leader_process = leader.process
        self.follower_end = FollowerEnd(self, follower.process)
        self._leader_end: StreamEnd[pb.ReplicateRequest | Reports] = StreamEnd(
            leader.process, self._send_down, read_request
        )
        self._is_open = True
        self._is_served = False
        self._up_ms = self._down_ms = 0
        self._world.links[self] = None

    @property
    def brokers(self) -> tuple[SimBroker, SimBroker]:
        """Whom it connects."""
        return self._follower, self._leader

    def send_up(self, payload: bytes) -> None:
        """From the follower to the leader."""
        world = self._world
        if self._passes(self._follower, self._leader):
            self._up_ms = max(self._up_ms, world.now_ms + world.delay_ms())
            world.at(self._up_ms - world.now_ms, self._arrive_up, payload)

    def _send_down(self, payload: bytes) -> None:
        world = self._world
        if self._passes(self._leader, self._follower):
            self._down_ms = max(self._down_ms, world.now_ms + world.delay_ms())
            world.at(self._down_ms - world.now_ms, self._arrive_down, payload)

    def _passes(self, sender: SimBroker, receiver: SimBroker) -> bool:
        if self._is_open and (
            not self._leader_process.is_alive or self._world.is_blocked(sender.broker_id, receiver.broker_id)
        ):
            self.break_off()
        return self._is_open

    def _arrive_up(self, payload: bytes) -> None:
        if not self._is_open:
            return
        if not self._is_served:
            self._is_served = True
            self._leader_process.enter(self._begin_to_serve)
        self._leader_process.enter(self._leader_end.arrive, payload)

    def _arrive_down(self, payload: bytes) -> None:
        if self._is_open:
            self._follower_process.enter(self.follower_end.arrive, payload)

    def _begin_to_serve(self) -> None:
        self._leader_process.create_task(self._serve(), name=f"stream-of-{self._follower.broker_id}")

    async def _serve(self) -> None:
        servicer = ReplicationServicer(self._leader.manager)
        try:
            await servicer.Replicate(self._leader_end, self._leader_end)
        except InvalidRequest as error:
            self._world.book.find("report-ahead", f"{self._follower.broker_id} to {self._leader.broker_id}: {error}")
        except LogClusterError:
            pass  # the caller is refused
        self.break_off()

    def break_off(self) -> None:
        """The connection is gone; the two ends hear of it at different times."""
        if not self._is_open:
            return
        self._is_open = False
        world = self._world
        del world.links[self]
        leader_hears_ms = world.below(700 if world.chance(0.25) and not world.is_calm else 40)
        world.at(leader_hears_ms, self._leader_process.enter, self._leader_end.end)
        world.at(world.below(40), self._follower_process.enter, self.follower_end.end)


class ReplicaChannels:
    """Implements `broker.replication.streams.Channels` for one broker process. Host names are broker ids."""

    def __init__(self, broker: SimBroker) -> None:
        self._broker = broker

    def channel(self, endpoint: Endpoint) -> grpc.aio.Channel:
        """A channel that can do one thing."""
        return cast(grpc.aio.Channel, _ReplicaChannel(self._broker, int(endpoint.host)))


class _ReplicaChannel:
    def __init__(self, follower: SimBroker, leader_id: int) -> None:
        self._follower = follower
        self._leader_id = leader_id

    def stream_stream(self, *_arguments: object, **_options: object) -> Callable[[], FollowerEnd]:
        """What a generated stub asks for; to be called for each stream."""
        return lambda: ReplicaLink(self._follower, self._follower.world.brokers[self._leader_id]).follower_end
