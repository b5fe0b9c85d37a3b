"""The audit log: one event for each requested change, logged by the node that decided it.

A forwarded request is logged by the active controller, with the original caller. A denied request is logged by the
node that denied it, with a rate limit so that clients cannot flood the log. Passwords and verifiers are never
logged.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import Final, NamedTuple

from logcluster.model.abbreviation import abbreviated
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit

log = get_logger("audit")

DONE: Final = "done"
REFUSED: Final = "refused"
UNKNOWN: Final = "unknown"
REFUSALS_INTERVAL_MS: Final = 60_000
"""So often for each caller and operation."""
REFUSALS_PER_INTERVAL_MAX: Final = 100
"""For all callers together."""
REFUSED_ITEMS_MAX: Final = 100
"""Of each list in the event of a refused change; a change that may have been made is logged whole."""
_PRINCIPAL_LENGTH_MAX: Final = 1_000


class AuditRecord(NamedTuple):
    """A change that a caller made or requested."""

    action: str
    """A stable name: `create_topic`."""
    targets: Sequence[str] = ()
    """The names of the things; empty for the cluster."""
    change: Mapping[str, object] = {}
    """What was asked for, in short."""


def log_change(caller: Caller, record: AuditRecord, outcome: str = DONE, error: object = None) -> None:
    """Tell what somebody did."""
    log.info(
        "change_decided",
        action=record.action,
        targets=_first_items(list(record.targets)) if outcome == REFUSED else list(record.targets),
        change=_first_items(dict(record.change)) if outcome == REFUSED else dict(record.change),
        outcome=outcome,
        error=error if error is None else str(error),
        principal=caller.principal,
        address=caller.address,
        listener=caller.listener,
        client_id=caller.client_id,
    )


def _first_items(value: object) -> object:
    if isinstance(value, dict):
        shown = {key: _first_items(item) for key, item in islice(value.items(), REFUSED_ITEMS_MAX)}
        return shown | {"...": f"{len(value) - len(shown):,} more"} if len(value) > len(shown) else shown
    if isinstance(value, list):
        items = [_first_items(item) for item in value[:REFUSED_ITEMS_MAX]]
        return [*items, f"... {len(value) - len(items):,} more"] if len(value) > len(items) else items
    return value


def log_failed_change(caller: Caller, record: AuditRecord, error: BaseException) -> None:
    """Tell what did not happen, or may not have."""
    is_refused = isinstance(error, LogClusterError) and error.definite
    log_change(caller, record, REFUSED if is_refused else UNKNOWN, str(error) or type(error).__name__)


@contextmanager
def audited(caller: Caller, action: str, *targets: str, **change: object) -> Iterator[None]:
    """Tell what the block does, however it ends."""
    record = AuditRecord(action, targets, change)
    try:
        yield
    except BaseException as error:
        log_failed_change(caller, record, error)
        raise
    log_change(caller, record)


class Refusals:
    """Logs denied requests, with a rate limit."""

    def __init__(self, clock: Clock) -> None:
        self._rate_limit = KeyedLogRateLimit(clock, REFUSALS_INTERVAL_MS, per_interval_max=REFUSALS_PER_INTERVAL_MAX)

    def note(self, caller: Caller, operation: str, name: str) -> None:
        """Somebody may not do that; told once in a while."""
        if self._rate_limit.is_due((caller.principal, caller.address, operation)):
            log.warning(
                "access_refused",
                operation=operation,
                target=abbreviated(name),
                principal=caller.principal,
                address=caller.address,
                listener=caller.listener,
                client_id=caller.client_id,
                untold=self._rate_limit.take_untold(),
            )

    def note_deferred(self, author: Caller, write: str, name: str) -> None:
        """A write on a user's behalf was denied."""
        if self._rate_limit.is_due((author.principal, write, name)):
            log.warning("deferred_write_denied", write=write, target=name, principal=author.principal)


# How nodes tell one another for whom they ask.


def caller_to_text(caller: Caller) -> str:
    """For the metadata of a call that is passed on."""
    return json.dumps([caller.principal[:_PRINCIPAL_LENGTH_MAX], caller.listener, caller.address, caller.client_id])


def caller_from_text(text: str) -> Caller | None:
    """Parse the output of `caller_to_text`; None if it is malformed."""
    try:
        parts = json.loads(text)
    except ValueError:
        return None
    if not isinstance(parts, list) or len(parts) != 4 or not all(isinstance(part, str) for part in parts):
        return None
    return Caller(*parts)
