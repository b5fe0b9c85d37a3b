"""Lists coordinator state by querying every broker, because each knows only its own part."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from logcluster.client.connections import Stubs, call
from logcluster.client.context import Context
from logcluster.client.metadata import answer_from_wire
from logcluster.client.retry import retry
from logcluster.core.coordinators.coverage import check_complete
from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError
from logcluster.runtime.fan_out import fan_out
from logcluster.wire.coverage import coverage_of
from logcluster.wire.gen.logcluster.v1 import metadata_pb2

_ATTEMPT_MS: Final = 5_000


def retry_rule(context: Context) -> Callable[[LogClusterError], bool]:
    """Which errors a call that starts now retries.

    It waits only half of its time for a coordinator, so that the caller gets this reason and not a timeout.
    """
    patience_ends_ms = context.clock.monotonic_ms() + context.options.request_timeout_ms // 2

    def is_worth_it(error: LogClusterError) -> bool:
        is_late = context.clock.monotonic_ms() >= patience_ends_ms
        return error.retriable and not (is_late and isinstance(error, CoordinatorNotAvailable))

    return is_worth_it


async def ask_every_broker(
    context: Context,
    method: Callable[[Stubs], Callable[..., Awaitable[Any]]],
    request: object,
    *,
    check: Callable[[Sequence[Any]], None] = lambda answers: None,
    is_worth_it: Callable[[LogClusterError], bool] = lambda error: error.retriable,
) -> list[tuple[int, Any]]:
    """Ask every active broker; returns their answers by broker id.

    Args:
        method: of the brokers' stubs; may be called several times.
        check: raises if the responses are incomplete.
        is_worth_it: whether to ask again after an error.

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
            return broker_id, await call(method(stubs), request, timeout_ms=min(left_ms, _ATTEMPT_MS))

        active = [broker.broker_id for broker in metadata.brokers if broker.is_active]
        answers = await fan_out(ask, active, limit=len(active))
        check([answer for _, answer in answers])
        return answers

    return await retry(
        attempt,
        clock=context.clock,
        generator=context.generator,
        policy=context.policy,
        timeout_ms=context.options.request_timeout_ms,
        is_worth_it=is_worth_it,
    )


async def ask_every_coordinator(
    context: Context,
    method: Callable[[Stubs], Callable[..., Awaitable[Any]]],
    request: object,
    *,
    what: str,
    allow_partial: bool,
) -> list[tuple[int, Any]]:
    """As `ask_every_broker`, until the responses cover all shards. A shard that moves may be in two of them.

    Args:
        method: its responses have the fields of `coverage_of`.
        what: is listed, for errors.
        allow_partial: whether offline shards may be missing.
    """

    def check(answers: Sequence[Any]) -> None:
        check_complete([coverage_of(answer) for answer in answers], what=what, allow_partial=allow_partial)

    return await ask_every_broker(context, method, request, check=check, is_worth_it=retry_rule(context))
