"""Finds the quota that applies to a caller, and measures how far the caller exceeds it.

Precedence follows Kafka: of the eight combinations of user and client id, the first that has the quota applies.
Callers that share a quota share one meter: all clients of a user, or all users of a client id.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from logcluster.model.caller import Caller
from logcluster.model.principals import principal_key
from logcluster.model.rights import (
    CONNECTION_CREATION_RATE,
    CONSUMER_BYTE_RATE,
    CONTROLLER_MUTATION_RATE,
    PRODUCER_BYTE_RATE,
    REQUEST_PERCENTAGE,
    QuotaKey,
)

AHEAD_MS: Final[Mapping[str, int]] = {
    PRODUCER_BYTE_RATE: 1_000,
    CONSUMER_BYTE_RATE: 1_000,
    REQUEST_PERCENTAGE: 1_000,
    CONTROLLER_MUTATION_RATE: 10_000,
    CONNECTION_CREATION_RATE: 10_000,
}
"""What may be taken at once after a rest, as time at the quota. Kafka grants ten seconds of everything; of bytes that
is enough to crowd out the others."""
METERS_MAX: Final = 20_000
CALLERS_MAX: Final = 10_000
RATE_MIN: Final = 1e-3
"""A quota of nothing is one of nearly nothing: waits stay finite."""


class Meter:
    """The usage of one quota by one or several callers.

    Usage is converted to time at the quota's rate. A caller in debt must wait until the debt is paid, which brings its
    average since the last idle period back to the quota. The usage in any interval is therefore at most the quota for
    that interval plus `ahead_ms`, apart from the last request.
    """

    __slots__ = ("_ahead_ms", "_ms_per_unit", "_paid_until_ms", "rate")

    def __init__(self, rate: float, *, ahead_ms: int) -> None:
        self.rate = rate
        self._ms_per_unit = 1_000 / max(rate, RATE_MIN)
        self._ahead_ms = ahead_ms
        self._paid_until_ms = float("-inf")

    def take(self, amount: float, now_ms: int) -> int:
        """Take so much, in any case; returns for how long to take nothing more."""
        paid_until_ms = self._paid_until_ms
        rested_ms = now_ms - self._ahead_ms
        paid_until_ms = (paid_until_ms if paid_until_ms > rested_ms else rested_ms) + amount * self._ms_per_unit
        self._paid_until_ms = paid_until_ms
        return int(paid_until_ms - now_ms) if paid_until_ms > now_ms else 0

    def wait_ms(self, now_ms: int) -> int:
        """For how long to take nothing."""
        return int(self._paid_until_ms - now_ms) if self._paid_until_ms > now_ms else 0

    def is_rested(self, now_ms: int) -> bool:
        """Nothing that was taken matters any more: a new meter would do as well."""
        return self._paid_until_ms <= now_ms - self._ahead_ms

    def change(self, rate: float, now_ms: int) -> None:
        """Go on at another quota; what is owed is paid at the new one."""
        ms_per_unit = 1_000 / max(rate, RATE_MIN)
        if self._paid_until_ms > now_ms:
            self._paid_until_ms = now_ms + (self._paid_until_ms - now_ms) * ms_per_unit / self._ms_per_unit
        self.rate = rate
        self._ms_per_unit = ms_per_unit


class MeterKey(NamedTuple):
    """Identifies the callers that share a meter; None matches any value."""

    name: str
    """Of the quota."""
    user: str | None = None
    client_id: str | None = None
    address: str | None = None


class CallerMeters(NamedTuple):
    """The meters that are charged for a caller; None if no such quota applies."""

    produced: Meter | None = None
    fetched: Meter | None = None
    requested: Meter | None = None
    changed: Meter | None = None


UNLIMITED: Final = CallerMeters()
_OF_CALLERS: Final = (PRODUCER_BYTE_RATE, CONSUMER_BYTE_RATE, REQUEST_PERCENTAGE, CONTROLLER_MUTATION_RATE)


class QuotaMeters:
    """The meters of one node, configured by its metadata. Their number is bounded, whatever ids callers use."""

    def __init__(self, *, meters_max: int = METERS_MAX, callers_max: int = CALLERS_MAX) -> None:
        self._quotas: Mapping[QuotaKey, Mapping[str, float]] = {}
        self._meters: dict[MeterKey, Meter] = {}
        self.known: dict[Caller, CallerMeters] = {}
        """What `of` has found, for those in a hurry: the way of every record."""
        self._meters_max = meters_max
        self._callers_max = callers_max

    def __len__(self) -> int:
        return len(self._meters)

    def change(self, quotas: Mapping[QuotaKey, Mapping[str, float]]) -> None:
        """Other quotas hold from now on; what was taken before is not forgotten."""
        self._quotas = _by_principal_key(quotas)
        self.known.clear()

    def of(self, caller: Caller, now_ms: int) -> CallerMeters:
        """What the caller takes from."""
        meters = self.known.get(caller)
        if meters is None:
            meters = self._meters_of(caller, now_ms)
            if len(self.known) >= self._callers_max:
                self.known.clear()
            self.known[caller] = meters
        return meters

    def of_address(self, address: str, now_ms: int) -> Meter | None:
        """What new connections from an address take from."""
        for key in (QuotaKey(address=address), QuotaKey(address="")):
            rate = self._quotas.get(key, {}).get(CONNECTION_CREATION_RATE)
            if rate is not None:
                return self._meter(MeterKey(CONNECTION_CREATION_RATE, address=address), rate, now_ms)
        return None

    def _meters_of(self, caller: Caller, now_ms: int) -> CallerMeters:
        if caller.is_node:
            return UNLIMITED
        found: list[Meter | None] = []
        for name in _OF_CALLERS:
            held = find_quota(self._quotas, name, principal_key(caller.principal), caller.client_id)
            found.append(None if held is None else self._meter(held[0], held[1], now_ms))
        return CallerMeters(*found) if any(found) else UNLIMITED

    def _meter(self, key: MeterKey, rate: float, now_ms: int) -> Meter:
        meter = self._meters.get(key)
        if meter is None:
            if len(self._meters) >= self._meters_max:
                self._forget_some(now_ms)
            meter = self._meters[key] = Meter(rate, ahead_ms=AHEAD_MS[key.name])
        elif meter.rate != rate:
            meter.change(rate, now_ms)
        return meter

    def _forget_some(self, now_ms: int) -> None:
        """Forget those that do not matter, and at least half: of the others those who owe least."""
        left = {key: meter for key, meter in self._meters.items() if not meter.is_rested(now_ms)}
        if len(left) > self._meters_max // 2:
            by_debt = sorted(left.items(), key=lambda item: item[1].wait_ms(now_ms), reverse=True)
            left = dict(by_debt[: self._meters_max // 2])
        self._meters = left
        self.known.clear()


def quota_key(key: QuotaKey) -> QuotaKey:
    """The form in which a quota's entity is compared; see `principal_key`."""
    return key._replace(user=principal_key(key.user)) if key.user and "=" in key.user else key


def _by_principal_key(quotas: Mapping[QuotaKey, Mapping[str, float]]) -> dict[QuotaKey, Mapping[str, float]]:
    """Release 0.2.0 may have stored several spellings of a subject; the one that it applied keeps precedence."""
    found: dict[QuotaKey, Mapping[str, float]] = {}
    for key, values in quotas.items():
        compared = quota_key(key)
        other = found.get(compared)
        found[compared] = values if other is None else {**other, **values} if key == compared else {**values, **other}
    return found


def find_quota(
    quotas: Mapping[QuotaKey, Mapping[str, float]], name: str, user: str, client_id: str
) -> tuple[MeterKey, float] | None:
    """The quota of this name that holds for a user's client, and who shares it; None: no quota does."""
    for key in _precedence(user, client_id):
        value = quotas.get(key, {}).get(name)
        if value is not None:
            return MeterKey(
                name,
                user=None if key.user is None else user,
                client_id=None if key.client_id is None else client_id,
            ), value
    return None


def _precedence(user: str, client_id: str) -> Iterator[QuotaKey]:
    """The eight ways to name them, the most exact one first."""
    for named_user in (user, ""):
        for named_client in (client_id, "", None):
            yield QuotaKey(user=named_user, client_id=named_client)
    yield QuotaKey(client_id=client_id)
    yield QuotaKey(client_id="")
