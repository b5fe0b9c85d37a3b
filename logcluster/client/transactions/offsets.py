"""Checks which consumers can take part in a transaction."""

from __future__ import annotations

from logcluster.client.context import Context
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.group.transactional_offsets import TransactionalOffsets
from logcluster.client.misuse import misuse
from logcluster.model.errors import InvalidRequest


def not_begun(consumer: GroupConsumer | None) -> None:
    """Redeliver the records of a transaction that could not begin, or a loop that ignores the error would skip them."""
    if isinstance(consumer, GroupConsumer):
        consumer.transactional_offsets.not_begun()


def offsets_of(consumer: GroupConsumer, *, context: Context) -> TransactionalOffsets:
    """The offsets of a consumer.

    Args:
        context: of the producer.

    Raises:
        InvalidRequest: it is in no group, or they cannot be part of a transaction here.
    """
    given: object = consumer
    if not isinstance(given, GroupConsumer):
        raise misuse(
            InvalidRequest(
                "only a group consumer has offsets to commit",
                hint='create it with `client.consumer(..., group="...")`',
            )
        )
    if consumer._context.connections.is_closed:
        raise misuse(InvalidRequest("the client of this consumer is closed", hint="use a consumer of an open client"))
    if consumer._context.cache.cluster_id != context.cache.cluster_id:
        raise misuse(
            InvalidRequest("the consumer reads from another cluster", hint="a transaction cannot span clusters")
        )
    return consumer.transactional_offsets
