"""How admin requests are sent: to any broker, with retries where the error allows them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from logcluster.client.connections import Stubs
from logcluster.client.context import Context
from logcluster.client.retry import AfterUnknownOutcome, Doubt, is_transient, retry
from logcluster.model.errors import LogClusterError, UnknownTopicOrPartition
from logcluster.wire.gen.logcluster.v1 import metadata_pb2, mqtt_pb2

ATTEMPT_MS: Final = 10_000
READ_ATTEMPT_MS: Final = 1_000
"""The timeout of a read that any broker can serve, so that a hung broker is skipped. It doubles each round."""
TOPIC_SPREAD_MS: Final = 300
"""How long a request is retried if a broker does not know the topic, which may just have been created."""
_READS: Final = (metadata_pb2.GetMetadataRequest, metadata_pb2.DescribeQuorumRequest, mqtt_pb2.FindMqttShardsRequest)


class AdminCalls:
    """Sends admin requests and retries them."""

    def __init__(self, context: Context) -> None:
        self.context = context

    async def ask(
        self,
        method: Callable[[Stubs], Callable[..., Any]],
        request: object,
        *,
        first_error: Callable[[Any], LogClusterError | None] = lambda response: None,
        repeats_ok: bool = True,
        final_errors: tuple[type[LogClusterError], ...] = (),
        timeout_ms: int | None = None,
    ) -> Any:
        """Send a request to any broker, and retry while the error is transient.

        `final_errors` are not retried, although they are transient for other requests.

        Raises:
            AfterUnknownOutcome: An earlier attempt may have caused the error. Not raised with `repeats_ok`.
        """
        context = self.context
        doubt = Doubt("the request was applied")
        waits_until_ms = context.clock.monotonic_ms() + TOPIC_SPREAD_MS

        def is_worth_it(error: LogClusterError) -> bool:
            if isinstance(error, UnknownTopicOrPartition):
                return context.clock.monotonic_ms() < waits_until_ms
            return is_transient(error) and not isinstance(error, final_errors)

        async def attempt(left_ms: int) -> Any:
            response = await context.connections.ask_any(
                method,
                request,
                timeout_ms=left_ms,
                attempt_ms=READ_ATTEMPT_MS if isinstance(request, _READS) else ATTEMPT_MS,
                on_failure=doubt.note,
                is_worth_it=is_worth_it,
            )
            error = first_error(response)
            if error is not None:
                raise error
            return response

        try:
            return await self.retry(attempt, timeout_ms=timeout_ms, on_failure=doubt.note, is_worth_it=is_worth_it)
        except LogClusterError as error:
            if doubt.is_there and error.definite and not repeats_ok:
                raise AfterUnknownOutcome(error) from error
            raise

    async def ask_once(self, method: Callable[[Stubs], Callable[..., Any]], request: object) -> Any:
        """Send a request that must not be repeated. Only a broker that has certainly not applied it is skipped."""

        def stop_in_doubt(error: LogClusterError) -> None:
            if not error.definite:
                raise error

        timeout_ms = self.context.options.request_timeout_ms
        return await self.context.connections.ask_any(
            method,
            request,
            timeout_ms=timeout_ms,
            attempt_ms=timeout_ms,
            on_failure=stop_in_doubt,
            is_worth_it=lambda _: False,
        )

    async def retry(
        self,
        attempt: Callable[[int], Any],
        *,
        timeout_ms: int | None = None,
        on_failure: Callable[[LogClusterError], None] | None = None,
        is_worth_it: Callable[[LogClusterError], bool] = lambda error: error.retriable,
    ) -> Any:
        """Repeat an attempt with the client's retry policy until the timeout."""
        context = self.context
        return await retry(
            attempt,
            clock=context.clock,
            generator=context.generator,
            policy=context.policy,
            timeout_ms=self.timeout_ms(timeout_ms, context.options.request_timeout_ms),
            on_failure=on_failure,
            is_worth_it=is_worth_it,
        )

    def timeout_ms(self, asked_ms: int | None, bound_ms: int) -> int:
        """The caller's timeout, or else the client's request timeout up to `bound_ms`."""
        return min(self.context.options.request_timeout_ms, bound_ms) if asked_ms is None else asked_ms
