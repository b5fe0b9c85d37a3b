"""Blocking clients on a fake cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from logcluster import sync
from logcluster.client.group.membership import AssignedPartition
from support.client.fake_cluster import FakeCluster


def open_fake(partitions: int = 2) -> tuple[FakeCluster, Any]:
    cluster = FakeCluster()
    cluster.max_wait_ms = 5
    # The model's events belong to the loop of the client, so the topic is added there.
    client = sync.Blocking(cluster.client())
    return cluster, client


@contextmanager
def group_member(**options: Any) -> Iterator[tuple[Any, list[int]]]:
    """A member of a group with one partition, and what it commits."""
    cluster, client = open_fake()
    committed: list[int] = []

    class Commits:
        async def commit(self, positions: Any, **_: object) -> dict[Any, Any]:
            committed.extend(place.offset for place in positions.values())
            return {}

        async def commit_with(self, _transaction: object, positions: Any) -> None:
            await self.commit(positions)

        async def fetch(self, partitions: Any, **_: object) -> dict[Any, Any]:
            return dict.fromkeys(partitions)

    async def leave() -> None:
        """Nobody is told."""

    with client:
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            producer.send_many("t", [b"%d" % index for index in range(50)])
        member = client.consumer("t", group="g", start="earliest", **{"auto_commit_interval_ms": None, **options})
        assignment = member._target._assignment
        assignment.commits, assignment.member.start, assignment.member.leave = Commits(), lambda: None, leave
        with member:
            member._wait(assignment.assigned([AssignedPartition("t", cluster.topic_ids["t"], 0)]))
            yield member, committed
