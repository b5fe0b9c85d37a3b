"""What each method of a channel does. `Channel` decides when."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from logcluster.broker.relay.ports import ConsumerOptions, Outcome
from logcluster.model.errors import LogClusterError, Overloaded
from logcluster.protocols.amqp import methods
from logcluster.protocols.amqp.consumers import Consumers
from logcluster.protocols.amqp.context import ConnectionContext
from logcluster.protocols.amqp.deliveries import Deliveries
from logcluster.protocols.amqp.errors import AmqpError, ReplyCode, commit_failed, precondition_failed
from logcluster.protocols.amqp.fetchers import Fetchers
from logcluster.protocols.amqp.methods import Basic, Method, Tx
from logcluster.protocols.amqp.publisher import Publisher
from logcluster.protocols.amqp.topology import TOPOLOGY_METHODS, Topology

UNSUPPORTED_CONSUMER_ARGUMENTS: Final = ("x-credit", "x-stream-offset", "x-stream-filter", "x-stream-match-unfiltered")
SOURCE_CLOSE_COST: Final = 100
"""Of closing a consumer or a fetcher, in the unit of `LoopBudget`."""


class Commands:
    """Executes the methods of one channel.

    Args:
        fail: closes the channel.
    """

    def __init__(self, context: ConnectionContext, number: int, fail: Callable[[AmqpError, bytes], None]) -> None:
        self._context = context
        self._number = number
        self.deliveries = Deliveries(context)
        self.consumers = Consumers(context, number, self.deliveries)
        self.publisher = Publisher(context, number, reply_address=self.consumers.reply_address, fail=fail)
        self._fetchers = Fetchers(context, number, self.deliveries)
        self._topology = Topology(context.session)
        self._is_closed = False

    def execute(self, payload: bytes) -> Awaitable[None] | None:
        """Execute a method. If something is returned, the channel must await it before its next command."""
        if payload.startswith(methods.ACK):
            self._settle(*methods.decode_ack(payload), "ack")
            return None
        method = methods.decode(payload)
        if type(method) in TOPOLOGY_METHODS:
            return self._change_topology(method)
        if (handler := _HANDLERS.get(type(method))) is None:
            raise AmqpError(ReplyCode.COMMAND_INVALID, f"unexpected method '{methods.name_of(method)}' on a channel")
        return handler(self, method)

    async def finish(self) -> None:
        """Requeue the unsettled messages, and wait until the channel's messages and outcomes are stored."""
        if count := self.deliveries.source_count:  # all channels of a connection finish in the same turn
            await self._context.listener.turns.begin(SOURCE_CLOSE_COST * count)
        self._stop_deliveries()
        await self.publisher.stored()
        await self._flush()
        self.close()

    def close(self) -> None:
        """End the channel without waiting. Idempotent."""
        self._is_closed = True
        self._stop_deliveries()
        self.publisher.close()

    def _stop_deliveries(self) -> None:
        self.consumers.close()
        self._fetchers.close()
        self.deliveries.close()

    async def _flush(self) -> None:
        try:
            await self.deliveries.flush()
        except LogClusterError as error:
            raise precondition_failed(f"acknowledgements may not have been stored: {error.message}") from error

    def _reply(self, kind: type[Method], **fields: Any) -> None:
        if not self._is_closed:
            self._context.link.send(methods.encode(self._number, kind, **fields))

    async def _change_topology(self, method: Any) -> None:
        with self.consumers.holding_notices():
            await self._apply_topology(method)

    async def _apply_topology(self, method: Any) -> None:
        handler, response = TOPOLOGY_METHODS[type(method)]
        await self.publisher.stored()
        while not self._is_closed:
            try:
                fields = await handler(self._topology, method)
            except Overloaded as error:
                # AMQP has no way to ask a client to try again, so a quota delays the method.
                if self._context.is_ending or not (wait_ms := int(str(error.facts.get("retry_after_ms", 0)))):
                    raise
                await self._context.listener.clock.sleep_ms(wait_ms)
            else:
                if not getattr(method, "nowait", False):
                    self._reply(response, **fields)
                return

    def _flow(self, method: Any) -> None:
        if not method.active:
            raise AmqpError(ReplyCode.NOT_IMPLEMENTED, "active=false")
        self._reply(methods.Channel.FlowOk, active=True)

    # Consuming

    def _qos(self, method: Any) -> None:
        if method.prefetch_size:
            raise AmqpError(ReplyCode.NOT_IMPLEMENTED, f"prefetch_size!=0 ({method.prefetch_size})")
        if method.global_:
            self.deliveries.prefetch.shared_limit = method.prefetch_count
        else:
            self.deliveries.prefetch.set_limit(method.prefetch_count)
        self._reply(Basic.QosOk)
        self.consumers.refill_soon()

    async def _consume(self, method: Any) -> None:
        priority = method.arguments.get("x-priority", 0)
        if type(priority) is not int or not -(2**31) <= priority < 2**31:
            raise precondition_failed(f"invalid arg 'x-priority': expected a 32-bit integer, got {priority!r}")
        for name in UNSUPPORTED_CONSUMER_ARGUMENTS:
            if name in method.arguments:
                raise precondition_failed(f"invalid arg '{name}': streams and AMQP 1.0 are not supported")
        timeout_ms = method.arguments.get("x-consumer-timeout")
        if timeout_ms is not None and (type(timeout_ms) is not int or timeout_ms <= 0):
            raise precondition_failed(
                f"invalid arg 'x-consumer-timeout': expected a positive integer, got {timeout_ms!r}"
            )
        await self.publisher.stored()
        if self._is_closed or self._context.is_ending:
            return
        tag = method.consumer_tag or f"amq.ctag-{self._context.listener.random_id().hex()}"
        await self.consumers.start(
            self._topology.queue_name(method.queue),
            tag,
            ConsumerOptions(is_exclusive=method.exclusive, priority=priority),
            is_no_ack=method.no_ack,
            timeout_ms=timeout_ms,
            reply=b"" if method.nowait else methods.encode(self._number, Basic.ConsumeOk, consumer_tag=tag),
        )

    async def _cancel(self, method: Any) -> None:
        await self.consumers.cancel(method.consumer_tag)
        if not method.nowait:
            self._reply(Basic.CancelOk, consumer_tag=method.consumer_tag)

    def _cancel_ok(self, method: Any) -> None:
        """Some clients answer the broker's `basic.cancel`, although it asks for no answer."""

    async def _get(self, method: Any) -> None:
        await self.publisher.stored()
        await self._fetchers.get(self._topology.queue_name(method.queue), is_no_ack=method.no_ack)

    def _settle(self, tag: int, is_multiple: bool, outcome: Outcome) -> None:
        taken = self.deliveries.unsettled.take(tag, is_multiple)
        if self.publisher.is_transactional:
            self.deliveries.settle_at_commit(taken, outcome)
        else:
            self.deliveries.settle(taken, outcome)
            self.consumers.refill_soon()

    def _reject(self, method: Any) -> None:
        self._settle(method.delivery_tag, getattr(method, "multiple", False), "requeue" if method.requeue else "reject")

    def _recover(self, method: Any) -> None:
        if not method.requeue:
            raise AmqpError(ReplyCode.NOT_IMPLEMENTED, "requeue=false")
        if isinstance(method, Basic.Recover):
            self._reply(Basic.RecoverOk)
        self.deliveries.settle(self.deliveries.unsettled.take(0, is_multiple=True), "requeue")
        self.consumers.refill_soon()

    # Confirms and transactions

    async def _select_confirms(self, method: Any) -> None:
        if self.publisher.is_transactional:
            raise precondition_failed("cannot switch from tx to confirm mode")
        await self.publisher.select_confirms()
        if not method.nowait:
            self._reply(methods.Confirm.SelectOk)

    def _select_transactions(self, method: Any) -> None:
        if self.publisher.is_confirming:
            raise precondition_failed("cannot switch from confirm to tx mode")
        self.publisher.is_transactional = True
        self._reply(Tx.SelectOk)

    def _check_transactional(self) -> None:
        if not self.publisher.is_transactional:
            raise precondition_failed("channel is not transactional")

    async def _commit(self, method: Any) -> None:
        self._check_transactional()
        # If this fails, the channel is closed and its deliveries are requeued.
        is_durable = await self.publisher.commit(self.deliveries.settlements())
        self.deliveries.commit()
        try:
            await self.deliveries.flush()
        except LogClusterError as error:
            if not is_durable:
                raise commit_failed(error) from error
        self._reply(Tx.CommitOk)
        self.consumers.refill_soon()

    async def _rollback(self, method: Any) -> None:
        self._check_transactional()
        await self._context.listener.turns.begin(len(self.deliveries.unsettled))  # they are sorted again
        self.publisher.rollback()
        self.deliveries.rollback()
        self._reply(Tx.RollbackOk)


_HANDLERS: Final[dict[type[Method], Callable[[Commands, Any], Awaitable[None] | None]]] = {
    methods.Channel.Flow: Commands._flow,
    Basic.Qos: Commands._qos,
    Basic.Consume: Commands._consume,
    Basic.Cancel: Commands._cancel,
    Basic.CancelOk: Commands._cancel_ok,
    Basic.Get: Commands._get,
    Basic.Reject: Commands._reject,
    Basic.Nack: Commands._reject,
    Basic.Recover: Commands._recover,
    Basic.RecoverAsync: Commands._recover,
    methods.Confirm.Select: Commands._select_confirms,
    Tx.Select: Commands._select_transactions,
    Tx.Commit: Commands._commit,
    Tx.Rollback: Commands._rollback,
}
