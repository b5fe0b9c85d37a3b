"""A cluster whose leaders die again and again, and clients that go on as their users would have them."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Self

import pytest
from kafka_support import PATIENCE_S

from chaos.foreign.clients import Unavailable
from chaos.foreign.conversation import ForeignClient, ForeignError
from logcluster.model.errors import LogClusterError
from logcluster.testing import Cluster, SyncCluster

KILL_EVERY_S = 15
AWAY_S = 4
"""Before it is started; it is ready a few seconds later."""
HANG_AT_TIMES = {"kafka-python", "node"}
"""Clients that can hang when a broker fails: see kafka-compatibility.md#known-client-problems."""


class Kills:
    """Kills whoever leads the topic that is being worked on, one broker at a time, until `end`.

    Attributes:
        topic: whose leaders; empty: nobody is killed yet.
    """

    def __init__(self, cluster: SyncCluster) -> None:
        self.topic = ""
        self._count = 0
        self._cluster = cluster
        self._over = threading.Event()
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="kills")
        self._thread.start()

    @property
    def count(self) -> int:
        """Brokers that were killed, and are back; raises what keeps others from being killed."""
        if self._error is not None:
            raise self._error
        return self._count

    def _run(self) -> None:
        try:
            while not self._over.is_set():
                begin_s = time.monotonic()
                was_killed = bool(self.topic) and self._kill(self.topic)
                self._over.wait(begin_s + KILL_EVERY_S - time.monotonic() if was_killed else 0.1)
        except BaseException as error:
            self._error = error

    def _kill(self, topic: str) -> bool:
        """Kill the leader of one of the topic's partitions, and start it again; False: the topic is gone."""
        try:
            victim = self._cluster.leader_of(topic, self._count % 2)
        except LogClusterError:
            return False
        self._cluster.kill(victim)
        self._over.wait(AWAY_S)
        self._cluster.start(victim)
        self._count += 1
        return True

    def end(self) -> None:
        """No more of them; raises what kept others from being killed.

        The brokers that the thread has started end with it, so then this is why nobody could be reached.
        """
        self._over.set()
        self._thread.join()
        if self._error is not None:
            raise self._error


@contextmanager
def killed_leaders() -> Iterator[tuple[SyncCluster, Kills]]:
    """Three brokers, of which one or none is away."""
    with Cluster.sync(brokers=3, ready_timeout_ms=120_000) as cluster:
        kills = Kills(cluster)
        try:
            yield cluster, kills
        finally:
            kills.end()


class StubbornClient:
    """A client whose user tries again when it fails, and starts it anew when that does not help."""

    def __init__(self, kind: str, bootstrap: str) -> None:
        self._kind, self._bootstrap = kind, bootstrap
        self.client = self._start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_details: object) -> None:
        self.client.close()  # it may be busy for ever with a cluster that is gone

    def _start(self) -> ForeignClient:
        try:
            return ForeignClient(self._kind, self._bootstrap)
        except Unavailable as error:
            pytest.skip(f"THE CLIENT {self._kind} IS NOT TESTED UNDER KILLS: {error}")

    def again(self) -> None:
        """Another process, which knows nothing of what went before."""
        self.client.close()
        self.client = self._start()

    def ask(self, do: str, **request: Any) -> Any:
        """As the client, until it does not fail."""
        return self.persist(lambda client: client.ask(do, **request))

    def persist(self, work: Callable[[ForeignClient], Any]) -> Any:
        """Have it do something from the beginning until it does not fail.

        Args:
            work: may be done in part, or wholly, when it fails.
        """
        deadline_s = time.monotonic() + 2 * PATIENCE_S
        while True:
            try:
                return work(self.client)
            except (ForeignError, TimeoutError) as error:
                if isinstance(error, TimeoutError) and self._kind not in HANG_AT_TIMES:
                    raise
                print(f"{time.strftime('%H:%M:%S')} {error}")  # shown when the test fails
                if time.monotonic() > deadline_s:
                    raise
            self.again()
