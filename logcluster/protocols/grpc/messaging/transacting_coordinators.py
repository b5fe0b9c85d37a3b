"""The calls that `Transact` makes to transaction and group coordinators, as its caller.

Invariant: each call names one producer epoch, or a new ID. However late it arrives, it affects no other transaction.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Final

from logcluster.broker.coordinators.internal_topic import coordinator_of
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.backoff import Backoff
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidTransactionState, LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.model.internal_topics import GROUP_TOPIC, TRANSACTION_TOPIC
from logcluster.model.transactions import Outcome, name_of
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.transacting_tokens import Token
from logcluster.wire.gen.logcluster.v1 import groups_pb2, transactions_pb2 as pb
from logcluster.wire.status import error_from_detail
from logcluster.wire.transaction_identity import OUTCOME_TO_MESSAGE, transaction_to_message

_METHODS: Final[dict[type, tuple[str, Any]]] = {
    pb.InitTransactionsRequest: ("TransactionService/InitTransactions", pb.InitTransactionsResponse),
    pb.EndTransactionRequest: ("TransactionService/EndTransaction", pb.EndTransactionResponse),
    pb.DescribeTransactionsRequest: ("TransactionService/DescribeTransactions", pb.DescribeTransactionsResponse),
    groups_pb2.CommitOffsetsRequest: ("GroupService/CommitOffsets", groups_pb2.CommitOffsetsResponse),
}
"""Building a whole stub for each call would cost more than the call."""


class Coordinators:
    """Retries until a deadline. An error describes the last attempt only: an earlier one may have been applied."""

    def __init__(self, backend: Backend, caller: Caller, *, timeout_ms: int) -> None:
        self._backend, self._caller = backend, caller
        self._deadline_ms = backend.clock.monotonic_ms() + timeout_ms

    @property
    def remaining_ms(self) -> int:
        return self._deadline_ms - self._backend.clock.monotonic_ms()

    async def init(self, token: Token, *, timeout_ms: int) -> Token:
        """Return the first token of a new transactional ID."""
        name = token.transactional_id
        request = pb.InitTransactionsRequest(transactional_id=name, timeout_ms=timeout_ms, instance_id="transact")
        return await self._next_token(token, request)

    async def end(self, token: Token, outcome: Outcome) -> Token:
        """End a transaction, and return the token of the next one."""
        transaction = transaction_to_message(token.transaction)
        request = pb.EndTransactionRequest(transaction=transaction, outcome=OUTCOME_TO_MESSAGE[outcome])
        return await self._next_token(token, request)

    async def resolve(self, token: Token) -> tuple[Outcome, Token]:
        """Abort a transaction unless it has committed. The result is the same until the next one ends."""
        with contextlib.suppress(InvalidTransactionState):
            return "abort", await self.end(token, "abort")
        return "commit", await self.end(token, "commit")

    async def open_ms(self, token: Token) -> int | None:
        """Return the age of a transaction, or None unless it is known to be open."""
        request = pb.DescribeTransactionsRequest(transactional_ids=[token.transactional_id])
        (found,) = (await self._call(TRANSACTION_TOPIC, name_of(token.transactional_id), request)).transactions
        is_open = found.state == "ongoing" and found.producer_epoch == token.producer_epoch
        return found.open_ms if is_open else None

    async def commit_offsets(self, request: groups_pb2.CommitOffsetsRequest) -> list[LogClusterError]:
        """Return the errors of single partitions."""
        response = await self._call(GROUP_TOPIC, request.group, request)
        return [error_from_detail(result.error) for result in response.results if result.error.code]

    async def _next_token(self, token: Token, request: Any) -> Token:
        response = await self._call(TRANSACTION_TOPIC, name_of(token.transactional_id), request)
        return token._replace(producer_id=response.producer_id, producer_epoch=response.producer_epoch)

    async def _call(self, topic: str, key: str, request: Any) -> Any:
        backend, backoff = self._backend, Backoff(5, 250)
        name, response_type = _METHODS[type(request)]
        while True:
            image = backend.image()
            try:
                found = coordinator_of(image, topic, key)
                channel = backend.channels(self._caller).channel(Endpoint(found.host, found.lane_port))
                method = channel.unary_unary(
                    f"/logcluster.v1.{name}", type(request).SerializeToString, response_type.FromString
                )
                call = method(request, timeout=max(1, self.remaining_ms) / 1000)
                return await backend.response(call, unless=_is_replaced(topic, found.partition, found.leader_epoch))
            except LogClusterError as error:
                pause_ms = backoff.next_ms()
                if not error.retriable or pause_ms >= self.remaining_ms:
                    raise
            await backend.next_image(image, timeout_ms=pause_ms)


def _is_replaced(topic: str, partition: int, leader_epoch: int) -> Callable[[MetadataImage], bool]:
    def is_replaced(image: MetadataImage) -> bool:
        found = image.topic_by_name(topic)
        return found is None or found.partitions[partition].leader_epoch != leader_epoch

    return is_replaced
