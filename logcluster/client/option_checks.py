"""Validates the options of clients, producers and consumers."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from logcluster.model.errors import InvalidConfig, InvalidRequiredAcks
from logcluster.model.tls import Tls
from logcluster.wire.gen.logcluster.v1 import data_pb2

RACK_LENGTH_MAX = 255


def check_traces() -> None:
    """Say early, and before anything is sent, that the extra is missing."""
    try:
        import logcluster.client.tracing  # noqa: F401
    except ImportError as error:
        raise InvalidConfig(str(error), hint="pip install 'logcluster[traces]', or omit `traces`") from error


def check_tls(tls: object) -> None:
    """Raise `InvalidConfig` if TLS is requested with anything other than `True` or a `Tls`, such as a file name."""
    if tls and not isinstance(tls, bool | Tls):
        raise InvalidConfig(
            f"tls must be True, False or a logcluster.Tls, not {type(tls).__name__}",
            hint='to trust a certificate authority, use `tls=logcluster.Tls(ca_file="ca.crt")`',
        )


def check_rack(rack: object) -> None:
    """Raise `InvalidConfig` unless the rack is `None` or a string that can be sent."""
    if rack is not None and not (isinstance(rack, str) and rack.isprintable() and len(rack) <= RACK_LENGTH_MAX):
        raise InvalidConfig(
            f"rack must be a string of at most {RACK_LENGTH_MAX} printable characters, not {rack!r:.80}",
            hint="use the rack of the nearest brokers, as `logcluster broker ls` shows it",
        )


def check_transactional(transactional_id: object, *, acks: int, is_idempotent: bool) -> None:
    """Refuse what no transactional producer can be made of."""
    if not isinstance(transactional_id, str) or not transactional_id:
        raise InvalidConfig(
            f"transactional_id must be a non-empty string, not {transactional_id!r}", hint='for example "billing-0"'
        )
    if acks != data_pb2.ACKS_ALL:
        raise InvalidRequiredAcks("transactions require acks='all'", hint="omit `acks`")
    if not is_idempotent:
        raise InvalidConfig("transactions require an idempotent producer", hint="omit `idempotent`")


def check_range(name: str, value: int, low: int, high: int) -> None:
    """Refuse what is no whole number between these, both included."""
    if isinstance(value, bool) or not isinstance(value, int) or not low <= value <= high:
        raise InvalidConfig(f"{name} must be an integer from {low} to {high}, not {value!r}")


def check_close_timeout(timeout_ms: int | None) -> None:
    if timeout_ms is not None:
        check_range("timeout_ms", timeout_ms, 0, 2**31 - 1)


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
            if scheme := re.search(r"[\w+]*://", item):
                raise ValueError(f"{item!r} is not HOST:PORT: omit {scheme[0]!r}")
            yield from (text for text in item.split(",") if text.strip())
        elif isinstance(item, Iterable) and not isinstance(item, bytes):
            yield from addresses_of(item)
        else:
            raise ValueError(f"{item!r} is not HOST:PORT")
