"""A subscription's calls to the leaders of its partitions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from logcluster.client.connections import call
from logcluster.client.retry import is_transient
from logcluster.model.errors import BrokerNotAvailable, LogClusterError
from logcluster.model.ids import Endpoint, TopicId
from logcluster.protocols.grpc.messaging.core.window import Track
from logcluster.protocols.grpc.messaging.subscribing.session import Session
from logcluster.wire.fetch_answers import FetchAnswer, FetchedPart, split_answer
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb
from logcluster.wire.status import error_from_detail

SERVICE: Final = pb.DESCRIPTOR.services_by_name["DataService"].full_name
CALL_TIMEOUT_MS: Final = 8_000
UNREACHABLE_MS: Final = 3_000
"""A dead leader is replaced sooner, so the fault may be between it and this broker."""


class Leaders:
    """Makes single attempts, and sends the client to another broker if this one cannot reach a leader."""

    def __init__(self, session: Session) -> None:
        self._backend = session.backend
        self._channels = session.backend.channels(session.caller)
        self._failing_ms: dict[int, tuple[int, int]] = {}
        """By broker: when its latest run of failures began and ended."""

    def group(self, tracks: Iterable[Track]) -> dict[int, list[Track]]:
        """Group partitions by the ID of their leader, and omit those without one."""
        image = self._backend.image()
        groups: dict[int, list[Track]] = {}
        for track in tracks:
            if (leader := image.leader_broker(track.topic_id, track.partition)) is not None:
                groups.setdefault(leader.broker_id, []).append(track)
        return groups

    def epoch_of(self, track: Track) -> int:
        partition = self._backend.image().partition(TopicId(track.topic_id), track.partition)
        return 0 if partition is None else partition.leader_epoch

    async def fetch(self, broker_id: int, request: pb.FetchRequest) -> FetchAnswer | None:
        """Like `_call`. The batches of the response are not copied."""
        decode = split_answer if request.format == pb.FETCH_FORMAT_BATCHES else _parse_answer
        answer: FetchAnswer | None = await self._call(broker_id, "Fetch", request, decode)
        return answer

    async def _call(self, broker_id: int, method: str, request: Message, decode: Callable[[bytes], object]) -> Any:
        """Call a method of `DataService`. Returns None after a transient error. Cancellation: atomic."""
        clock, broker = self._backend.clock, self._backend.image().brokers.get(broker_id)
        if broker is None:
            return None
        began_ms = clock.monotonic_ms()
        stub = self._channels.channel(Endpoint(broker.host, broker.lane_port)).unary_unary(
            f"/{SERVICE}/{method}", request_serializer=type(request).SerializeToString, response_deserializer=decode
        )
        try:
            response = await call(stub, request, timeout_ms=CALL_TIMEOUT_MS)
        except LogClusterError as error:
            if not is_transient(error):
                raise
            since_ms, last_ms = self._failing_ms.get(broker_id, (began_ms, began_ms))
            if began_ms - last_ms >= UNREACHABLE_MS:
                since_ms = began_ms
            self._failing_ms[broker_id] = since_ms, clock.monotonic_ms()
            if clock.monotonic_ms() - since_ms >= UNREACHABLE_MS:
                raise BrokerNotAvailable(f"cannot read from broker {broker_id}: {error.message}") from None
            return None
        self._failing_ms.pop(broker_id, None)
        return response

    async def offsets(self, tracks: Sequence[Track], **query: Any) -> dict[Track, pb.PartitionOffset]:
        """Look up a `position` or a `timestamp_ms`, and omit the partitions that must be requested again."""
        found: dict[Track, pb.PartitionOffset] = {}
        for broker_id, led in self.group(tracks).items():
            request = pb.ListOffsetsRequest(isolation=pb.ISOLATION_READ_COMMITTED)
            for track in led:
                request.partitions.add(topic=track.topic, topic_id=track.topic_id, partition=track.partition, **query)
            response = await self._call(broker_id, "ListOffsets", request, pb.ListOffsetsResponse.FromString)
            if response is None:
                continue
            for track, item in zip(led, response.partitions, strict=True):
                if not item.error.code:
                    found[track] = item
                elif not is_transient(error := error_from_detail(item.error)):
                    raise error
        return found


def _parse_answer(data: bytes) -> FetchAnswer:
    """For typed records, each of which `split_answer` would visit."""
    response = pb.FetchResponse.FromString(data)
    return FetchAnswer([FetchedPart(part, b"") for part in response.partitions], response.throttle_ms)
