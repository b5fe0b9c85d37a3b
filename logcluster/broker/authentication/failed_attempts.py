"""Limits the rate of failed authentication attempts, so that passwords cannot be guessed by brute force.

Only failures count, per address, so any number of clients may connect from one address. A user who has authenticated
from an address before has a separate count, so that another client at that address cannot lock the user out.
"""

from __future__ import annotations

from collections import OrderedDict
from ipaddress import IPv6Address, ip_address
from typing import Final

FAILURES_MAX: Final = 50
"""At once; from then on as many as are forgiven."""
FORGIVEN_PER_SECOND: Final = 2.0
ADDRESSES_MAX: Final = 10_000
"""Of each kind; those that were not heard of for the longest time are forgotten."""


class FailedAttempts:
    """The failure counts of one node. Times are monotonic, in milliseconds."""

    def __init__(self) -> None:
        self._strangers: OrderedDict[str, _Count] = OrderedDict()
        self._known: OrderedDict[tuple[str, str], _Count] = OrderedDict()

    def may_try(self, address: str, name: str, now_ms: int) -> bool:
        """Whether another attempt is looked at."""
        count = self._known.get((address, name)) or self._strangers.get(_network(address))
        return count is None or count.at(now_ms) < FAILURES_MAX

    def failed(self, address: str, name: str, now_ms: int) -> None:
        """An attempt proved nothing."""
        known = self._known.get((address, name))
        if known is not None:
            known.add(now_ms)
            return
        network = _network(address)
        count = self._strangers.get(network)
        if count is None:
            count = self._strangers[network] = _Count(now_ms)
            _forget_oldest(self._strangers)
        else:
            self._strangers.move_to_end(network)
        count.add(now_ms)

    def succeeded(self, address: str, name: str, now_ms: int) -> None:
        """Somebody came in; what failed under the name before is forgiven."""
        self._known[address, name] = _Count(now_ms)
        self._known.move_to_end((address, name))
        _forget_oldest(self._known)


class _Count:
    """The failures that have not expired yet."""

    __slots__ = ("_failures", "_now_ms")

    def __init__(self, now_ms: int) -> None:
        self._failures = 0.0
        self._now_ms = now_ms

    def at(self, now_ms: int) -> float:
        return max(0.0, self._failures - (now_ms - self._now_ms) / 1000 * FORGIVEN_PER_SECOND)

    def add(self, now_ms: int) -> None:
        self._failures = self.at(now_ms) + 1
        self._now_ms = now_ms


def _network(address: str) -> str:
    """Whoever has one IPv6 address has all of its /64."""
    try:
        parsed = ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if isinstance(parsed, IPv6Address) and parsed.ipv4_mapped is None:
        return parsed.exploded[:19]
    return address


def _forget_oldest(counts: OrderedDict[str, _Count] | OrderedDict[tuple[str, str], _Count]) -> None:
    if len(counts) > ADDRESSES_MAX:
        counts.popitem(last=False)
