"""The interfaces that the controller driver depends on: the quorum, and probes of broker processes."""

from __future__ import annotations

import asyncio
from typing import Protocol

from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.core.raft.messages import Voter


class MetadataQuorum(Protocol):
    """The part of the Raft driver that the controller driver uses."""

    @property
    def is_leader(self) -> bool: ...
    @property
    def is_transferring(self) -> bool: ...
    @property
    def leader_id(self) -> int | None: ...
    @property
    def term(self) -> int: ...
    @property
    def applied_index(self) -> int: ...
    @property
    def last_log_index(self) -> int: ...
    @property
    def voters(self) -> tuple[Voter, ...]: ...
    def propose_nowait(self, payload: bytes) -> tuple[int, asyncio.Future[int]]: ...
    def compact(self, index: int, snapshot_payload: bytes) -> None: ...


class ProbeOutcome(Protocol):
    """What a probe of a broker's endpoint showed."""

    @property
    def is_refused(self) -> bool:
        """Nobody listens there: the process is gone."""
        ...

    @property
    def incarnation_id(self) -> bytes | None:
        """Which process answered; None when nobody did in time."""
        ...


class BrokerProber(Protocol):
    """Checks whether a broker's process is running."""

    async def probe(self, broker: BrokerRegistration) -> ProbeOutcome:
        """Ask once, within a fraction of a second; never raises for a broker that does not answer."""
        ...
