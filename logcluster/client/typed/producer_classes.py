"""Creates a producer of the class that has exactly the requested features, so that no other costs time per record."""

from __future__ import annotations

from typing import Any

from logcluster.client.context import Context
from logcluster.client.producer import Producer
from logcluster.client.sending.accumulator import AccumulatorOptions
from logcluster.client.transactions.producer import TransactionalProducer
from logcluster.client.transactions.transaction import Transaction
from logcluster.client.typed.formats import Formats
from logcluster.client.typed.producer import TypedProducer, TypedTransaction, TypedTransactionalProducer


def create_producer(
    options: AccumulatorOptions, *, context: Context, acks: int, transaction_timeout_ms: int, formats: Formats | None
) -> Producer[Any, Any]:
    """The producer for the validated options of `Client.producer`."""
    kind, transaction_kind = _classes(is_typed=formats is not None, is_traced=context.options.traces)
    if options.transactional_id is None:
        producer = kind(options, context=context, acks=acks)
    else:
        transactional = TransactionalProducer if formats is None else TypedTransactionalProducer
        producer = transactional(options, context=context, timeout_ms=transaction_timeout_ms, kind=transaction_kind)
    if formats is not None:
        assert isinstance(producer, TypedProducer)
        producer._formats = formats
    return producer


def _classes(*, is_typed: bool, is_traced: bool) -> tuple[type[Producer[Any, Any]], type[Transaction[Any, Any]]]:
    if not is_traced:
        return (TypedProducer, TypedTransaction) if is_typed else (Producer, Transaction)
    from logcluster.client import traced_producers

    if is_typed:
        return traced_producers.TypedTracedProducer, traced_producers.TypedTracedTransaction
    return traced_producers.TracedProducer, traced_producers.TracedTransaction
