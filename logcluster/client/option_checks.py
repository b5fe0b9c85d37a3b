"""Checks of what users give to a client, a producer or a consumer."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from logcluster.model.errors import InvalidConfig, InvalidRequiredAcks
from logcluster.wire.gen.logcluster.v1 import data_pb2


def check_traces() -> None:
    """Say early, and before anything is sent, that the extra is missing."""
    try:
        import logcluster.client.tracing  # noqa: F401
    except ImportError as error:
        raise InvalidConfig(str(error), hint="pip install 'logcluster[traces]', or leave out `traces`") from error


def check_transactional(transactional_id: object, *, acks: int, is_idempotent: bool) -> None:
    """Refuse what no transactional producer can be made of."""
    if not isinstance(transactional_id, str) or not transactional_id:
        raise InvalidConfig(f"transactional_id={transactional_id!r} is no name", hint='for example "billing-0"')
    if acks != data_pb2.ACKS_ALL:
        raise InvalidRequiredAcks("transactions need acks='all'", hint="leave out `acks`")
    if not is_idempotent:
        raise InvalidConfig("transactions need an idempotent producer", hint="leave out `idempotent`")


def check_range(name: str, value: int, low: int, high: int) -> None:
    """Refuse what is no whole number between these, both included."""
    if isinstance(value, bool) or not isinstance(value, int) or not low <= value <= high:
        raise InvalidConfig(f"{name}={value!r} is not a whole number from {low} to {high}")


def check_batch_bound(max_records: int | None) -> None:
    """Refuse a bound with which no list of records would ever have one."""
    if max_records is not None:
        check_range("max_records", max_records, 1, 2**31 - 1)


def addresses_of(bootstrap: Iterable[object]) -> Iterator[str]:
    """Each address of texts, lists of texts, and texts with commas.

    Raises:
        ValueError: something is neither.
    """
    for item in bootstrap:
        if isinstance(item, str):
            yield from (text for text in item.split(",") if text.strip())
        elif isinstance(item, Iterable) and not isinstance(item, bytes):
            yield from addresses_of(item)
        else:
            raise ValueError(f"{item!r} is not HOST:PORT")
