"""What a follower needs from the cluster that it follows."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from logcluster.apps.backup.cut import CutTopic
from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.sections import WriteSection, describe_cut, encode_pairs
from logcluster.apps.standby.head import Link
from logcluster.core.coordinators.groups.records import OffsetRecord
from logcluster.core.metadata.records import MetadataRecord
from logcluster.model.errors import LogClusterError
from logcluster.wire.group_records import GroupRecordCodec

EXCLUDE_HINT: Final = "to go on without a topic that has no leader, follow with `--exclude TOPIC`"


class SourcePartition(NamedTuple):
    """A partition of the source. A topic that is created again has another ID."""

    topic: str
    topic_id: bytes
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


class Wanted(NamedTuple):
    """Where to read a partition. The follower may go back to batches that it has fetched but not used.

    Attributes:
        last_epoch: the leader epoch of the batch before `offset`; -1 if unknown.
        stable_offset: no transaction that began below it was open at the standby's log end when the follower started.
    """

    partition: SourcePartition
    offset: int
    last_epoch: int = -1
    stable_offset: int = 0


class Fetched(NamedTuple):
    """The response for one partition.

    Attributes:
        batches: whole v2 batches below the high watermark, as they are stored, including markers and the batches of
            open and aborted transactions. The first may start before the wanted offset. Empty if that offset is below
            `start_offset`, which is not an error.
        start_offset: the log start offset.
        end_offset: the high watermark. It may be 0 if the wanted offset is below `start_offset`.
        is_truncated: the log no longer has the history that was read, or ends before the wanted offset.
        error: why the partition cannot be read now. The follower tries again.
    """

    partition: SourcePartition
    batches: bytes = b""
    start_offset: int = 0
    end_offset: int = 0
    is_truncated: bool = False
    error: LogClusterError | None = None


class SourceCut(NamedTuple):
    """The user topics of the source, with the offsets up to which the state that was written with them is valid.

    Each topic's `config` has only settings that a logcluster topic accepts. `warnings` are shown by `status`, and
    an `Omission` among them stops a planned promotion.
    The cut has everything that was acknowledged before `time_ms`, by the follower's clock.
    Without `is_consistent`, the end offsets may divide a transaction, so markers do not wait for them.
    """

    cluster_id: str
    time_ms: int
    topics: tuple[CutTopic, ...]
    warnings: tuple[str, ...] = ()
    is_consistent: bool = True


class Source(Protocol):
    """A cluster that can be followed. Every method raises only `LogClusterError`, and returns in bounded time."""

    async def cluster_id(self) -> str:
        """Return the ID of the cluster."""

    async def cut(self, write_section: WriteSection) -> SourceCut:
        """Write the state as the sections of a backup, and return the topics. A missing section counts as empty.

        A source without consistent cuts reads the committed offsets before the end offsets, and passes them to
        `write_offsets`.
        """

    async def confirm_deleted(self, topics: Mapping[str, bytes], *, are_all: bool) -> None:
        """Raise unless the topics with these IDs, which a cut lacked, were deleted rather than hidden or lost.

        Args:
            are_all: the standby follows no other topic.
        """

    async def copied_from(self, cluster_id: str) -> Sequence[MetadataRecord]:
        """Return the rights and settings that the source copied as that cluster's standby, in the form of removals."""

    async def switched_from(self, cluster_id: str) -> Mapping[str, Link]:
        """Return the source's links if a planned promotion has made it that cluster's successor."""

    async def hold(self, offsets: Mapping[SourcePartition, int]) -> None:
        """Ask the source, if it can, to keep the records from these offsets on for a minute. It never raises."""

    def leader_id(self, partition: SourcePartition) -> int | None:
        """The broker to fetch from, as far as is known. `cut`, and a `fetch` that fails, bring this up to date."""

    async def fetch(self, leader_id: int, wanted: Sequence[Wanted], *, wait_ms: int) -> list[Fetched]:
        """Read a few MiB from one broker, and wait up to `wait_ms` if there is nothing. Partitions may be left out.

        Calls for different brokers, and `cut`, run concurrently.
        """

    async def freeze(self, topics: Sequence[CutTopic], standby_id: str, *, timeout_ms: int) -> None:
        """Return once these topics receive no more records, and have no open transaction. It may be repeated.

        Raises:
            StandbyRefused: they are still in use after `timeout_ms`.
        """


async def write_offsets(
    write_section: WriteSection, topics: Iterable[CutTopic], offsets: Iterable[OffsetRecord], *, time_ms: int
) -> None:
    """Write the sections of a source whose only state is its committed offsets."""
    codec = GroupRecordCodec()
    encoded = (codec.encode(offset) for offset in sorted(offsets, key=lambda offset: (offset.group, offset.partition)))

    async def parts(pairs: Iterable[sections.Pair]) -> AsyncIterator[bytes]:
        yield encode_pairs(pairs)

    await write_section(sections.OFFSETS, parts((key, value or b"") for key, value in encoded))
    await write_section(sections.SETTINGS, parts([describe_cut({one.name: one.topic_id for one in topics}, time_ms)]))
