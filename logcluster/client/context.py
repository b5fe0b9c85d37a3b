"""The state that all parts of one client share: connections, metadata, clock and random generator."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field

from logcluster.client.connections import Connections
from logcluster.client.group.undecided import UndecidedConsumers
from logcluster.client.metadata import Metadata
from logcluster.client.metadata_cache import MetadataCache
from logcluster.client.open_producers import OpenProducers
from logcluster.client.origin import Origin
from logcluster.client.outputs import Outputs
from logcluster.client.retry import RetryPolicy
from logcluster.rpc.callers import process_name
from logcluster.runtime.background_loop import BackgroundLoop
from logcluster.runtime.clock import Clock
from logcluster.runtime.turn_end import TurnEnd


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientOptions:
    """The timeouts of a client in milliseconds, its rack, and whether tracing is enabled; see `connect`."""

    connect_timeout_ms: int = 2_000
    request_timeout_ms: int = 30_000
    topic_wait_ms: int = 3_000
    metadata_age_ms_max: int = 30_000
    stall_ms: int = 1_000
    traces: bool = False
    rack: str = ""
    follows_brokers: bool = False
    """Whether an idle client refreshes its list of brokers. Simulated clients do not."""
    checks_group_topics: bool = False
    """Whether group consumers look up their topics to warn of missing ones. Simulated clients do not."""
    names_process: bool = False
    """Whether members and workers tell operators their host and process id. Simulated clients do not."""


Connect = Callable[[], AbstractAsyncContextManager["Context"]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Standby:
    """Factories for a background event loop and a client on it, which work while the main loop is blocked."""

    loop: Callable[[], BackgroundLoop]
    connect: Connect


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """The shared parts of an open client."""

    connections: Connections
    metadata: Metadata
    clock: Clock
    generator: random.Random
    policy: RetryPolicy
    options: ClientOptions
    producers: OpenProducers
    turn_end: TurnEnd
    """Shared with the lane connections, so that a request is built and written in one turn of the event loop."""
    standby: Standby | None = None
    """None: a loop that stands still ends memberships."""
    undecided: UndecidedConsumers = field(default_factory=UndecidedConsumers)
    outputs: Outputs = field(default_factory=Outputs)

    @property
    def origin(self) -> Origin:
        """Where the client can be used."""
        return self.connections.origin

    @property
    def process_name(self) -> str:
        return process_name() if self.options.names_process else ""

    def cluster_time_ms(self) -> int:
        """The time by which delays and times to live are stamped."""
        return self.connections.cluster_clock.stamp_ms()

    @property
    def cache(self) -> MetadataCache:
        return self.metadata.cache
