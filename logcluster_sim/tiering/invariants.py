"""Checks the committed remote logs against the bucket, the replicas and the committed history of each partition.

These cases are legal:

- A deletion hides records before it is committed, so a new leader may serve them again. Acknowledged ones stay hidden.
- While a topic is not tiered, its leader applies retention without a commit.
- A write that failed may create an object later. It is garbage, and has to be gone only at the end.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from logcluster.broker.replication.partition import Partition
from logcluster.core.metadata.image import EMPTY, MetadataImage, TopicImage
from logcluster.core.replication.leader import LeaderState
from logcluster.core.tiering.blocks import Block, decode_block, decode_index
from logcluster.core.tiering.manifest import Extent, decode_listing
from logcluster.core.tiering.names import parse_name, partition_folder
from logcluster.model.tiering.remote_log import NO_REMOTE_LOG, RemoteLog
from logcluster.record.batch import check_crc
from logcluster.record.control import ControlType, read_marker
from logcluster.record.header import iterate_headers
from logcluster_sim.invariants.context import Context
from logcluster_sim.invariants.view import NodeView, PartitionKey
from logcluster_sim.tiering.store import Bucket
from logcluster_sim.workload.ledger import KeyState, Ledger

INDEX_ENTRY_SIZE_BYTES: Final = 28
"""A segment ends with such an entry, whose first field is the segment's next offset."""


@dataclass(slots=True)
class Tracked:
    """What is known about one partition.

    Attributes:
        listed: the objects that `remote` needs, by path.
        expired_offset: the highest local start of a replica that applied retention itself.
        retention_ms: the shortest that the topic has had.
        start_by_epoch: the committed start offset when each leader epoch began.
        local_start_by_epoch: the last observed local start of each leader.
        times: the largest timestamp of each uploaded batch, by its last offset.
        undecided: by producer and offset, whether an uploaded batch that awaits its marker is listed as aborted.
        stable_offset: the highest that a leader has had. `undecided-records-served` checks the leaders' values.
    """

    key: PartitionKey
    topic: str
    folder: str
    remote: RemoteLog = NO_REMOTE_LOG
    listed: dict[str, Extent | None] = field(default_factory=dict)
    expired_offset: int = 0
    retention_ms: int | None = None
    has_size_limit: bool = False
    start_by_epoch: dict[int, int] = field(default_factory=dict)
    local_start_by_epoch: dict[int, int] = field(default_factory=dict)
    times: dict[int, int] = field(default_factory=dict)
    undecided: dict[int, dict[int, bool]] = field(default_factory=dict)
    stable_offset: int = 0

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.key.partition}"

    @property
    def has_retention(self) -> bool:
        return self.has_size_limit or self.retention_ms is not None


class RemoteLogs:
    """Implements `world.Observer` and `BucketListener`. It must follow the observer that keeps `context` up to date.

    Args:
        has_right_clocks: whether the ages of expired segments can be checked.
    """

    def __init__(self, context: Context, bucket: Bucket, ledger: Ledger, *, has_right_clocks: bool) -> None:
        self.partitions: dict[str, Tracked] = {}
        """Those of user topics that exist, by name."""
        self._context = context
        self._bucket = bucket
        self._ledger = ledger
        self.has_right_clocks = has_right_clocks
        self._image: MetadataImage = EMPTY
        self._node_ids = {node.name: node.node_id for node in context.world.nodes.values()}
        self._by_folder: dict[str, Tracked] = {}
        self._seen: dict[Partition, tuple[object, ...]] = {}

    def report(self, name: str, tracked: Tracked, detail: str) -> None:
        self._context.report(name, tracked.key, f"{tracked.name}: {detail}")

    def deletable_offset(self, tracked: Tracked) -> int:
        """The offset below which a request or retention allows records to be gone."""
        return max(self._requested_offset(tracked), tracked.expired_offset, tracked.remote.start_offset)

    def _requested_offset(self, tracked: Tracked) -> int:
        keys = self._ledger.topics[tracked.topic].keys
        return keys[tracked.key.partition].trimmed_offset if tracked.key.partition < len(keys) else 0

    # -- Observer -------------------------------------------------------------------------------------------------

    def after_event(self, process: object | None) -> None:
        if self._context.image is not self._image:
            self._on_image(self._context.image)
        watch = self._context.watches.get(self._node_ids.get(getattr(process, "name", ""), -1))
        if watch is None or watch.process is not process or not watch.compared:
            return
        positions, watch.compared = sorted(watch.compared), set()
        for position in positions:
            row = watch.rows[position]
            replica = row.replica
            state = (row.log.log_start_offset, replica.hidden_offset, replica.high_watermark, row.role, replica.config)
            if self._seen.get(row.partition) != state:
                self._seen[row.partition] = state
                if (tracked := self.partitions.get(f"{replica.topic}-{replica.index}")) is not None:
                    self._check_replica(tracked, row.partition, watch.name)

    def on_node_running(self, node: NodeView) -> None:
        """Its replicas are checked after its next event."""

    def on_node_down(self, node: NodeView, *, power_loss: bool) -> None:
        """Nothing is kept for a process."""

    def at_checkpoint(self) -> None:
        """Everything is checked as it changes."""

    def _check_replica(self, tracked: Tracked, partition: Partition, node: str) -> None:
        replica, local_offset = partition.replica, partition.log.log_start_offset
        if tracked.has_retention:
            # The leader of a tiered partition hides expired records before it commits the new start.
            expired_offset = replica.hidden_offset if replica.is_tiered else replica.start_offset
            tracked.expired_offset = max(tracked.expired_offset, expired_offset)
        if local_offset > tracked.remote.end_offset and local_offset > self.deletable_offset(tracked):
            detail = f"{node} has deleted its records below {local_offset}, but the committed state is {tracked.remote}"
            self.report("remote-record-lost", tracked, detail)
        if partition.leader is not None:
            tracked.stable_offset = max(tracked.stable_offset, replica.last_stable_offset)
            self._check_sharing(tracked, partition.leader, local_offset)
        known_offset = 0 if partition.leader is None else tracked.start_by_epoch.get(partition.leader.leader_epoch, 0)
        if known_offset and replica.start_offset < known_offset:
            detail = f"leader {node} starts at {replica.start_offset}, but {known_offset} was committed before"
            self.report("start-offset-regression", tracked, detail)

    def _check_sharing(self, tracked: Tracked, leader: LeaderState, local_offset: int) -> None:
        """A leader deletes uploaded records only if each possible successor can read them."""
        before = tracked.local_start_by_epoch.get(leader.leader_epoch, local_offset)
        tracked.local_start_by_epoch[leader.leader_epoch] = local_offset
        if local_offset > before and local_offset > self.deletable_offset(tracked):
            others = set(leader.in_sync_replicas) - {leader.local_broker_id}
            if strangers := sorted(others - self._bucket.reader_ids):
                detail = f"the local start went to {local_offset}, but nodes {strangers} have never read the store"
                self.report("store-not-shared", tracked, detail)

    # -- commits --------------------------------------------------------------------------------------------------

    def _on_image(self, image: MetadataImage) -> None:
        before, self._image = self._image, image
        known, self.partitions = self._by_folder, {}
        for topic in image.topics.values():
            for index in topic.partitions if topic.name in self._ledger.topics else ():
                key = PartitionKey(topic.topic_id, index)
                folder = partition_folder(image.cluster_id, key)
                tracked = known.get(folder) or Tracked(key, topic.name, folder)
                self.partitions[tracked.name] = tracked
                self._follow(tracked, topic, before)
        self._by_folder = {tracked.folder: tracked for tracked in self.partitions.values()}

    def _follow(self, tracked: Tracked, topic: TopicImage, before: MetadataImage) -> None:
        tracked.has_size_limit |= "retention.bytes" in topic.config
        if "retention.ms" in topic.config:
            retention_ms = int(topic.config["retention.ms"])
            tracked.retention_ms = min(retention_ms, tracked.retention_ms or retention_ms)
        epoch = topic.partitions[tracked.key.partition].leader_epoch
        tracked.start_by_epoch.setdefault(epoch, tracked.remote.start_offset)
        old, new = tracked.remote, self._image.remote_log(tracked.key)
        if new == old:
            return
        if new.start_offset < old.start_offset or new.revision < old.revision or new.end_offset < old.end_offset:
            self.report("start-offset-regression", tracked, f"{old} was replaced by {new}")
        self._check_start(tracked, new.start_offset)
        tracked.remote = new
        if new.manifest != old.manifest:
            name, registration = parse_name(new.manifest), before.partition(*tracked.key)
            if name is not None and registration is not None and name.leader_epoch < registration.leader_epoch:
                detail = f"{new.manifest} was committed in leader epoch {registration.leader_epoch}"
                self.report("commit-by-deposed-leader", tracked, detail)
            self._check_manifest(tracked)

    def _check_start(self, tracked: Tracked, start_offset: int) -> None:
        """The committed start offset passes only records that were deleted on request, or have expired."""
        allowed_offset = self.deletable_offset(tracked)
        if start_offset > allowed_offset and not tracked.has_retention:
            self.report("remote-record-lost", tracked, f"the start went to {start_offset}, beyond {allowed_offset}")
        if tracked.retention_ms is None or tracked.has_size_limit or not self.has_right_clocks:
            return
        history = self._context.histories.get(tracked.key)
        appended_ms = None if history is None else history.last_append_ms(range(allowed_offset, start_offset))
        if appended_ms is not None and appended_ms + tracked.retention_ms > self._context.world.now_ms:
            self.report("remote-record-lost", tracked, f"retention deleted the records below {start_offset} too early")

    def _check_manifest(self, tracked: Tracked) -> None:
        remote, known = tracked.remote, tracked.listed
        tracked.listed = dict(self._walk(tracked, remote.manifest, None)) if remote.manifest else {}
        segments = _segments(tracked.listed)
        bounds = [(remote.start_offset, remote.start_offset), *((one.base_offset, one.next_offset) for one in segments)]
        for number, ((_, end_offset), (base_offset, _)) in enumerate(pairwise(bounds)):
            if base_offset > max(end_offset, remote.start_offset) or (number and base_offset < end_offset):
                self.report("remote-log-mismatch", tracked, f"a segment starts at {base_offset}, not at {end_offset}")
        totals = (len(segments), sum(segment.size_bytes for segment in segments))
        has_wrong_end = bool(segments or remote.has_records) and bounds[-1][1] != remote.end_offset
        newest_ms = max((segment.max_timestamp_ms for segment in segments), default=None)
        if has_wrong_end or totals != (remote.segment_count, remote.size_bytes) or newest_ms != remote.max_timestamp_ms:
            self.report("remote-log-mismatch", tracked, f"{remote} does not describe {segments}")
        for segment in segments:
            path = f"{tracked.folder}/{segment.name}"
            if path not in known and path in self._bucket.objects:
                self._check_segment(tracked, segment, self._bucket.objects[path])

    def _walk(self, tracked: Tracked, name: str, extent: Extent | None) -> Iterator[tuple[str, Extent | None]]:
        """Yield the path and extent of an object, and of all that it lists."""
        path = f"{tracked.folder}/{name}"
        yield path, extent
        data = self._bucket.objects.get(path)
        if data is None:
            self.report("remote-object-missing", tracked, f"{name} is committed, but does not exist")
        elif extent is None or extent.is_page:
            for listed in decode_listing(name, data):
                yield from self._walk(tracked, listed.name, listed)

    def _check_segment(self, tracked: Tracked, segment: Extent, data: bytes) -> None:
        offset = segment.base_offset
        for entry in decode_index(segment, data[segment.index_position :]):
            block = decode_block(segment, entry, data[entry.position : entry.position + entry.size_bytes])
            offset = self.check_batches("remote-log-mismatch", tracked, offset, block.batches)
            tracked.times |= {one.last_offset: one.max_timestamp_ms for _, one in iterate_headers(block.batches)}
            self._check_outcomes(tracked, block)
        if offset != segment.next_offset:
            self.report("remote-log-mismatch", tracked, f"the batches of {segment} end at {offset}")

    def _check_outcomes(self, tracked: Tracked, block: Block) -> None:
        """A transaction's batches are listed as aborted exactly if its marker, in this or a later block, says so."""
        for position, header in iterate_headers(block.batches):
            producer_id = header.producer_id
            marker = read_marker(block.batches[position : position + header.size_bytes], header)
            if marker is None and header.is_transactional:
                aborted = block.aborted_between(header.base_offset, header.next_offset)
                is_listed = any(one.producer_id == producer_id for one in aborted)
                tracked.undecided.setdefault(producer_id, {})[header.base_offset] = is_listed
            elif marker is not None and marker.first_offset >= 0:
                outcome = marker.control_type
                for offset, is_listed in tracked.undecided.pop(producer_id, {}).items():
                    if offset >= marker.first_offset and is_listed != (outcome == ControlType.ABORT):
                        detail = f"the block of offset {offset} contradicts the {outcome.name} at {marker.offset}"
                        self.report("remote-log-mismatch", tracked, detail)

    def check_batches(self, name: str, tracked: Tracked, offset: int, batches: bytes) -> int:
        """Report `name` unless these are the committed batches from `offset` on. Return their next offset."""
        history = self._context.histories[tracked.key]
        for position, header in iterate_headers(batches):
            committed = history.batches.get(header.base_offset)
            if not header.base_offset <= offset < header.next_offset:
                self.report(name, tracked, f"the batch for offset {offset} starts at {header.base_offset}")
            elif not check_crc(batches, position, header):
                self.report(name, tracked, f"the batch at {header.base_offset} is damaged")
            elif committed is not None and not committed.is_same(header) and not history.is_tainted:
                self.report(name, tracked, f"the batch at {header.base_offset} is not the committed one")
            offset = header.next_offset
        return offset

    # -- BucketListener -------------------------------------------------------------------------------------------

    def on_upload(self, node_id: int, name: str, data: bytes) -> None:
        tracked = self._by_folder.get(name.rpartition("/")[0])
        if tracked is not None and name.endswith(".segment"):
            end_offset = int.from_bytes(data[-INDEX_ENTRY_SIZE_BYTES:][:8])
            if end_offset > (stable_offset := tracked.stable_offset):
                detail = f"node-{node_id} uploads up to {end_offset}, but the last stable offset is {stable_offset}"
                self.report("undecided-records-uploaded", tracked, detail)

    def on_deleted(self, node_id: int, name: str) -> None:
        tracked = self._by_folder.get(name.rpartition("/")[0])
        facts = parse_name(name.rpartition("/")[2])
        if tracked is None or facts is None:
            return
        if name in tracked.listed:
            self.report("remote-object-missing", tracked, f"node-{node_id} deleted {name}, which is committed")
        elif facts.revision > tracked.remote.revision and facts.leader_epoch >= max(tracked.start_by_epoch):
            self.report("remote-object-missing", tracked, f"node-{node_id} deleted {name}, which may yet be committed")

    # -- acknowledged deletions -----------------------------------------------------------------------------------

    def on_records_deleted(self, state: KeyState, offset: int) -> None:
        """The deletion of records that are in the store is acknowledged only after its commit."""
        tracked = self.partitions.get(state.key)
        if tracked is not None and tracked.remote.start_offset < min(offset, tracked.remote.end_offset):
            detail = f"the deletion below {offset} was acknowledged, but the committed state is {tracked.remote}"
            self.report("start-offset-regression", tracked, detail)


def _segments(listed: Mapping[str, Extent | None]) -> list[Extent]:
    return [extent for extent in listed.values() if extent is not None and not extent.is_page]
