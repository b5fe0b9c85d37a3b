"""`OpenProducer` and `Send`. The broker keeps nothing between the calls; see `core.producer_tokens`."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.quotas import Quotas
from logcluster.client.sending.accumulator import is_misrouted
from logcluster.core.metadata.expansions import count_after
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import TopicImage
from logcluster.model.caller import Caller
from logcluster.model.errors import BrokerNotAvailable, LogClusterError, UnknownTopicId
from logcluster.model.ids import TopicId
from logcluster.model.limits import PRODUCER_BATCHES_REMEMBERED
from logcluster.protocols.grpc.messaging.appending import Appender, Writer
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.batches import BATCH_SIZE_BYTES, Batch, Packing, check_count, pack
from logcluster.protocols.grpc.messaging.core.producer_tokens import (
    EPOCH_MAX,
    SEQUENCES_MAX,
    Layout,
    ProducerToken,
    decode_token,
    layout_of,
)
from logcluster.protocols.grpc.messaging.scheduling import Scheduling
from logcluster.protocols.grpc.messaging.send_responses import (
    RESPONSE_MS,
    Failure,
    call_bytes_max,
    send_failures,
    topic_layout,
    unfinished,
    working_ms,
)
from logcluster.runtime.fan_out import fan_out, together
from logcluster.runtime.step_runner import run_in_turns
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb

BATCHES_PER_CALL: Final = 3
_SCHEDULE_CALLS_MAX: Final = 16


class Sending:
    """Serves the producers of all clients."""

    def __init__(self, backend: Backend, *, ids: ProducerIds, quotas: Quotas, scheduling: Scheduling) -> None:
        self._backend, self._ids, self._quotas, self._scheduling = backend, ids, quotas, scheduling

    async def open(self, caller: Caller, request: pb.OpenProducerRequest) -> pb.OpenProducerResponse:
        """Issue a token. Cancellation: a producer ID may be used up."""
        backend = self._backend
        backend.admit(caller)
        topic = await backend.topic(caller, Operation.WRITE_TOPIC, request.topic)
        if request.abandoned_token:
            # ablation messaging-epoch-after-giving-up: decode_token(request.abandoned_token)
            token = await self._in_next_epoch(decode_token(request.abandoned_token))
        else:
            nonce = backend.entropy.random_id()[:8]
            token = await self._with_new_ids(ProducerToken(nonce, 0, 0, 0, 0, layout_of(topic, rotation=0), {}))
        token = await self._for_next_call(caller, topic, token)
        return pb.OpenProducerResponse(token=token.encode(), layout=topic_layout(topic, self._quotas, caller))

    async def send(self, caller: Caller, request: pb.SendRequest, *, timeout_ms: int) -> pb.SendResponse:
        """Store the first records of a request. Cancellation: any of them may be stored."""
        backend = self._backend
        backend.admit(caller)
        is_last_attempt = 0 < request.timeout_ms <= timeout_ms + RESPONSE_MS
        timeout_ms = working_ms(timeout_ms)
        deadline_ms = backend.clock.monotonic_ms() + min(timeout_ms, max(0, request.timeout_ms) or timeout_ms)
        backend.access.check(caller, Operation.WRITE_TOPIC, request.topic)
        check_count(len(request.records))
        token = decode_token(request.token)
        # A deposed leader would report a gap in the sequences, and fewer partitions would move keys back.
        await backend.catch_up(token.metadata_offset)
        topic = await backend.topic(caller, Operation.WRITE_TOPIC, request.topic)
        # ablation retry-keeps-layout: token.layout != self._layout(caller, topic, token)
        if not request.is_retry and token.layout != self._layout(caller, topic, token):
            # The client must hold the new layout before it is used, or a retry would use the old one.
            return _response(await self._for_next_call(caller, topic, token))
        if token.layout.topic_id != topic.topic_id:
            raise UnknownTopicId(f"topic {topic.name!r} was deleted and created again during the call")

        now_ms = stamp_ms(backend.clock)
        steps = pack(request.records, token.layout, now_ms=now_ms, batches_max=PRODUCER_BATCHES_REMEMBERED)
        packing = await run_in_turns(steps, backend.turns)
        # ablation messaging-producer-in-token: Writer(caller, await self._ids.take(), token.producer_epoch)
        writer = Writer(caller, token.producer_id, token.producer_epoch)
        if token.spare_id >= 0:
            writer = writer._replace(partition_count=token.layout.partition_count)
        appender = Appender(backend, topic, lambda _: writer, token.sequences, deadline_ms=deadline_ms)
        if packing.delayed:
            schedule = partial(
                self._scheduling.schedule,
                caller,
                topic,
                records=request.records,
                id_of=token.schedule_id,
                deadline_ms=deadline_ms,
            )
            schedule_all: Any = partial(fan_out, schedule, list(packing.delayed.values()), limit=_SCHEDULE_CALLS_MAX)
            await together(partial(appender.append, packing.batches), schedule_all)
        else:
            await appender.append(packing.batches)

        has_moved = await self._move(caller, request, token, packing, now_ms=now_ms, deadline_ms=deadline_ms)
        errors = [batch.error for batch in _batches_of(packing) if batch.error is not None]
        cause = next((error for error in errors if error.retriable and not is_misrouted(error)), None)
        if cause is not None and not is_last_attempt and topic.topic_id in backend.image().topics:
            raise unfinished(self._backend, cause)
        token = token._replace(sequences=appender.sequences)
        # ablation epoch-after-failure: len(token.sequences) > SEQUENCES_MAX
        if errors or has_moved or len(token.sequences) > SEQUENCES_MAX:
            token = await self._in_next_epoch(token)
        response = _response(await self._for_next_call(caller, topic, token), appender.throttle_ms)
        _add_results(response, packing, is_retry=request.is_retry)
        return response

    async def _move(
        self,
        caller: Caller,
        request: pb.SendRequest,
        token: ProducerToken,
        packing: Packing,
        *,
        now_ms: int,
        deadline_ms: int,
    ) -> bool:
        """Map again the records that were refused because partitions were added, and return whether there are any.

        Every attempt finds the same ones, so it forms the same batches. They use the spare ID, because the first
        batches must remain recognizable for a retry.
        """
        refused = [batch for batches in packing.batches.values() for batch in batches if not batch.is_stored]
        if not refused or not all(is_misrouted(batch.error) for batch in refused):
            return False
        backend, topic_id, former_count = self._backend, TopicId(token.layout.topic_id), token.layout.partition_count
        await backend.loader.wait_until(
            lambda image: topic_id not in image.topics or len(image.topics[topic_id].partitions) > former_count,
            timeout_ms=max(1, deadline_ms - backend.clock.monotonic_ms()),
        )
        topic = backend.image().topics.get(topic_id)
        if topic is not None and len(topic.partitions) <= former_count:
            raise unfinished(self._backend, BrokerNotAvailable("the broker has not learned of the added partitions"))
        if topic is None or (count := count_after(topic.expansions, former_count, len(topic.partitions))) is None:
            return False
        indexes = sorted(index for batch in refused for index in batch.indexes)
        layout = token.layout._replace(partition_count=count)
        records = [request.records[index] for index in indexes]
        steps = pack(records, layout, now_ms=now_ms, batches_max=PRODUCER_BATCHES_REMEMBERED)
        moved = await run_in_turns(steps, backend.turns)
        if moved.count < len(indexes) or moved.invalid:
            return False
        writer = Writer(caller, token.spare_id, token.producer_epoch, partition_count=count)
        await Appender(backend, topic, lambda _: writer, {}, deadline_ms=deadline_ms).append(moved.batches)
        for batches in packing.batches.values():
            batches[:] = [batch for batch in batches if batch.is_stored]
        for batch in _batches_of(moved):
            batch.indexes = [indexes[position] for position in batch.indexes]
            packing.batches.setdefault(batch.partition, []).append(batch)
        return True

    async def _with_new_ids(self, token: ProducerToken) -> ProducerToken:
        producer_id, may_have_spare = await self._ids.take(), self._backend.image().feature_level >= FEATURE_LEVEL_MAX
        spare_id = await self._ids.take() if may_have_spare else -1
        return token._replace(producer_id=producer_id, spare_id=spare_id, producer_epoch=0, sequences={})

    def _layout(self, caller: Caller, topic: TopicImage, token: ProducerToken) -> Layout:
        rotation = int.from_bytes(token.nonce) + token.call_number
        return layout_of(topic, rotation=rotation, call_bytes_max=call_bytes_max(self._quotas, caller))

    async def _for_next_call(self, caller: Caller, topic: TopicImage, token: ProducerToken) -> ProducerToken:
        if token.layout.topic_id != topic.topic_id:
            # The token may be from another cluster, whose producer IDs this one gives to other clients.
            token = await self._with_new_ids(token)
        token = token._replace(call_number=token.call_number + 1, metadata_offset=self._backend.image().offset)
        return token._replace(layout=self._layout(caller, topic, token))

    async def _in_next_epoch(self, token: ProducerToken) -> ProducerToken:
        """Restart the sequences. A partition's first batch in the new epoch fences those that are still in flight."""
        if token.producer_epoch < EPOCH_MAX:
            return token._replace(producer_epoch=token.producer_epoch + 1, sequences={})
        try:
            return await self._with_new_ids(token)
        except LogClusterError as error:
            raise unfinished(self._backend, error) from error


def _batches_of(packing: Packing) -> list[Batch]:
    return [batch for batches in (*packing.batches.values(), *packing.delayed.values()) for batch in batches]


def _response(token: ProducerToken, throttle_ms: int = 0) -> pb.SendResponse:
    layout = token.layout
    max_bytes = min(layout.call_bytes_max, BATCHES_PER_CALL * min(layout.batch_bytes_max, BATCH_SIZE_BYTES))
    return pb.SendResponse(token=token.encode(), throttle_ms=throttle_ms, max_bytes=max(1, max_bytes))


def _add_results(response: pb.SendResponse, packing: Packing, *, is_retry: bool) -> None:
    partitions, offsets = [-1] * packing.count, [-1] * packing.count
    failures: list[Failure] = [([index], error, True) for index, error in packing.invalid.items()]
    for batch in _batches_of(packing):
        partition, step = batch.partition, int(batch.base_offset >= 0)
        for position, index in enumerate(batch.indexes):
            partitions[index], offsets[index] = partition, batch.base_offset + step * position
        if batch.error is not None:
            failures.append((batch.indexes, batch.error, batch.is_unstored and not is_retry))
    response.partitions.extend(partitions)
    response.offsets.extend(offsets)
    response.failures.extend(send_failures(failures))
