"""What the responses of `Send` and `SendBatches` share: their time, their limits and their errors."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from logcluster.broker.requests.quotas import Quotas
from logcluster.core.metadata.image import TopicImage
from logcluster.model.caller import Caller
from logcluster.model.errors import BrokerNotAvailable, Disconnected, LogClusterError, RequestTimedOut
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.core.producer_tokens import CALL_SIZE_BYTES_MAX, batch_bytes_max_of
from logcluster.record.header import HEADER_SIZE_BYTES
from logcluster.wire.gen.logcluster.v1 import errors_pb2, messaging_pb2 as pb
from logcluster.wire.status import error_detail

QUOTA_SECONDS_PER_CALL: Final = 2
"""A call far above the client's quota would be refused in the middle, and charged again for every retry."""
RESPONSE_MS: Final = 500

Failure = tuple[Sequence[int], LogClusterError, bool]
"""The positions of records, their error, and whether no attempt can have stored them."""


def working_ms(timeout_ms: int) -> int:
    """The work ends before the client's deadline, so that the client learns why it has failed."""
    return timeout_ms - min(RESPONSE_MS, timeout_ms // 4)


def call_bytes_max(quotas: Quotas, caller: Caller) -> int:
    return int(min(CALL_SIZE_BYTES_MAX, QUOTA_SECONDS_PER_CALL * quotas.producer_rate(caller)))


def topic_layout(topic: TopicImage, quotas: Quotas, caller: Caller) -> pb.TopicLayout:
    return pb.TopicLayout(
        partition_count=len(topic.partitions),
        partitioner=topic.settings.partitioner,
        max_batch_bytes=max(1, batch_bytes_max_of(topic) - HEADER_SIZE_BYTES),
        max_request_bytes=max(1, call_bytes_max(quotas, caller)),
        requires_key=topic.settings.is_compacted,
        offline_partitions=[index for index, partition in topic.partitions.items() if partition.leader_id is None],
    )


def is_better_elsewhere(backend: Backend, cause: LogClusterError) -> bool:
    """Whether another entry broker might not get this error."""
    return isinstance(cause, BrokerNotAvailable | Disconnected) or "status" in cause.facts or backend.may_be_fenced()


def unfinished(backend: Backend, cause: LogClusterError) -> LogClusterError:
    """Return an error that is not definite. `Disconnected` sends the client to another broker."""
    error_type = Disconnected if is_better_elsewhere(backend, cause) else RequestTimedOut
    name = type(cause).__name__
    return error_type(f"the records are not confirmed yet: {name}: {cause.message}", hint=cause.hint, cause=name)


def failure_detail(error: LogClusterError, *, is_definite: bool) -> errors_pb2.ErrorDetail:
    detail = error_detail(error)
    detail.definite = is_definite
    return detail


def send_failures(failures: Iterable[Failure]) -> Iterable[pb.SendFailure]:
    """Merge the failures that have the same error."""
    merged: dict[tuple[str, bool], pb.SendFailure] = {}
    for indexes, error, is_definite in failures:
        key = error.message, is_definite
        if key not in merged:
            merged[key] = pb.SendFailure(error=failure_detail(error, is_definite=is_definite))
        merged[key].indexes.extend(indexes)
    return merged.values()
