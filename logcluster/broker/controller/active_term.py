"""The state of an active controller besides its state machine: pending entries, their waiters, and sessions."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

from logcluster.broker.controller.sessions import SessionFeed
from logcluster.core.controller.controller import Controller
from logcluster.core.controller.requests import Response
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.records import MetadataRecord


@dataclass(slots=True)
class Pending:
    """An entry that is proposed but not committed, the resulting metadata, and the requests that wait for it."""

    records: tuple[MetadataRecord, ...]
    image: MetadataImage
    delta: MetadataDelta
    reason: str
    decided_ms: int
    waiters: list[tuple[asyncio.Future[Response], Response]] = field(default_factory=list)


class ActiveTerm:
    """The working state of an active controller, from its first committed entry until it loses leadership."""

    def __init__(self, controller: Controller, *, term: int, first_index: int) -> None:
        self.controller = controller
        self.term = term
        self.last_proposed = first_index
        self.pending: dict[int, Pending] = {}
        self.waiting_count = 0
        self.feeds: dict[int, SessionFeed] = {}
