"""Decides what a failed read from the object store means, and reports it.

A segment that is missing is damage only if it is still committed. A deposed leader cannot know that: its successor may
have expired and deleted the segment. The controller is therefore asked after the failure, and before a reader is told.
The manifest must be in the store too. If it is not, the store was probably replaced, and no record is lost.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.tiering.folder import LeaderFolder
from logcluster.broker.tiering.ports import RemoteLogCommitter
from logcluster.broker.tiering.status import TieringStatus
from logcluster.model.errors import LogClusterError, NotLeaderOrFollower, RemoteDataDamaged, RemoteStorageUnavailable
from logcluster.model.tiering.remote_log import NO_REMOTE_LOG

Value = TypeVar("Value")


class ReadFailures:
    """The failed reads of one broker."""

    def __init__(
        self,
        replicas: ReplicaManager,
        folder_of: Callable[[Replica], LeaderFolder],
        committer: RemoteLogCommitter,
        status: TieringStatus,
    ) -> None:
        self._replicas = replicas
        self._folder_of = folder_of
        self._committer = committer
        self._status = status

    async def checked(self, replica: Replica, load: Callable[[], Awaitable[Value]]) -> Value:
        """Run a load. It raises `RemoteDataDamaged` only if `replica.remote` is the committed state afterward."""
        try:
            return await load()
        except RemoteDataDamaged:
            await self._confirm(replica)
            if replica.remote.has_records:
                with suppress(RemoteDataDamaged):  # a damaged manifest is in the store too
                    await self._folder_of(replica).manifest(replica.remote)
            raise

    def reported(self, replica: Replica, error: LogClusterError) -> LogClusterError:
        """Record the failure of a read, and return the error for its reader."""
        name = replica.topic_partition
        if self._leader_epoch(replica) is not None:  # a read may outlast its leadership
            self._status.failed(name, "read", error, self._replicas.clock.monotonic_ms())
        if not isinstance(error, RemoteDataDamaged):
            return error
        facts = {**error.facts, "topic": name.topic, "partition": name.partition}
        return RemoteDataDamaged(f"{name}: {error.message}", hint=error.hint, **facts)

    def _leader_epoch(self, replica: Replica) -> int | None:
        partition = self._replicas.hosted.by_id.get(replica.topic_id_partition)
        if partition is None or partition.replica is not replica or partition.leadership is None:
            return None
        return partition.leadership.leader_epoch

    async def _confirm(self, replica: Replica) -> None:
        """An empty proposal changes nothing, but is refused in an earlier leader epoch like any other."""
        try:
            if (leader_epoch := self._leader_epoch(replica)) is None:
                raise NotLeaderOrFollower("the leader has changed")
            replica.set_remote(await self._committer.commit(replica.topic_id_partition, leader_epoch, NO_REMOTE_LOG))
        except LogClusterError as error:
            raise RemoteStorageUnavailable(
                f"an object cannot be read, and the controller has not confirmed that it is current: {error.message}",
                hint="retry; if this persists, check the controller with `logcluster cluster health`",
            ) from error
