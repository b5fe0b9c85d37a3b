"""Lists coordinator state by querying every broker, because each knows only its own part."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from logcluster.client.connections import Stubs, call
from logcluster.client.context import Context
from logcluster.client.metadata import answer_from_wire
from logcluster.client.retry import retry
from logcluster.model.errors import CoordinatorLoadInProgress
from logcluster.runtime.fan_out import fan_out
from logcluster.wire.gen.logcluster.v1 import metadata_pb2

_ATTEMPT_MS: Final = 5_000


async def ask_every_broker(
    context: Context,
    method: Callable[[Stubs], Callable[..., Awaitable[Any]]],
    request: object,
    *,
    check: Callable[[int, Any], None] = lambda broker_id, answer: None,
) -> list[tuple[int, Any]]:
    """Ask every active broker; returns their answers by broker id.

    Args:
        method: of the brokers' stubs; may be called several times.
        check: raises when an answer is not good enough yet.

    Raises:
        LogClusterError: some broker refused, or did not answer within the client's request timeout.
    Cancellation: some may have been asked.
    """

    async def attempt(left_ms: int) -> list[tuple[int, Any]]:
        response = await context.connections.ask_any(
            lambda stubs: stubs.metadata.GetMetadata, metadata_pb2.GetMetadataRequest(), timeout_ms=left_ms
        )
        metadata = answer_from_wire(response)
        context.cache.apply(metadata)

        async def ask(broker_id: int) -> tuple[int, Any]:
            stubs = context.connections.stubs(broker_id)
            answer = await call(method(stubs), request, timeout_ms=min(left_ms, _ATTEMPT_MS))
            check(broker_id, answer)
            return broker_id, answer

        active = [broker.broker_id for broker in metadata.brokers if broker.is_active]
        return await fan_out(ask, active, limit=len(active))

    return await retry(
        attempt,
        clock=context.clock,
        generator=context.generator,
        policy=context.policy,
        timeout_ms=context.options.request_timeout_ms,
    )


async def ask_every_coordinator(
    context: Context, method: Callable[[Stubs], Callable[..., Awaitable[Any]]], request: object, *, what: str
) -> list[tuple[int, Any]]:
    """As `ask_every_broker`. What moves at this moment may be in no answer, or in two.

    Args:
        method: its answers have `loading_partitions`.
        what: is listed, for errors.
    """

    def check(broker_id: int, answer: Any) -> None:
        if answer.loading_partitions:
            raise CoordinatorLoadInProgress(
                f"broker {broker_id} has just taken over {len(answer.loading_partitions)} partitions and is still "
                f"loading their {what}",
                broker_id=broker_id,
            )

    return await ask_every_broker(context, method, request, check=check)
