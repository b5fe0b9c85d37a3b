"""Safeguards of tiered storage (P1, P3, P5, P8)."""

from __future__ import annotations

from typing import Final

from logcluster.broker.replication import reads
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.replica import Replica
from logcluster.broker.tiering import garbage, local_log, upload
from logcluster.broker.tiering.deleted_topics import DeletedTopics
from logcluster.broker.tiering.led_partition import LedPartition
from logcluster.broker.tiering.writer import RemoteWriter
from logcluster.core.controller import remote_logs
from logcluster.core.tiering import blocks
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

_UPLOADED: Final = '    failpoint("tiering.after_upload")\n'
_COMMIT: Final = "    if not await self.commit(proposed):\n"
_NO_COPIES: Final = "no run restores all disks from a copy; directed simulations do"


def _ablation(
    name: str,
    safeguard: str,
    expected: str,
    *edits: Edit,
    promise: str,
    profile: str = "tiering",
    dormant: str | None = None,
) -> Ablation:
    return Ablation(
        name=name,
        safeguard=safeguard,
        promise=promise,
        source="KIP-405",
        expected=frozenset(expected.split()),
        profile=profile,
        dormant=dormant,
        patch=Patch(*edits),
    )


ABLATIONS: Final = (
    _ablation(
        "tiering-commit-before-trim",
        "a local segment is deleted only after the manifest that lists its object is committed",
        "remote-record-lost",
        Edit(RemoteWriter._upload, _UPLOADED, "    replica.log.advance_log_start(segments[-1].next_offset)\n"),
        promise="P1",
    ),
    _ablation(
        "tiering-commit-before-prune",
        "an object is deleted only after a manifest without it is committed",
        "remote-object-missing",
        Edit(
            RemoteWriter._replace_manifest,
            _COMMIT,
            "    await folder.store.delete([folder.path(name) for name in dropped])\n" + _COMMIT,
        ),
        promise="P3",
    ),
    _ablation(
        "tiering-stable-offset",
        "a segment is uploaded only when all its transactions are decided",
        "undecided-records-uploaded",
        Edit(local_log.next_upload, "offset >= replica.last_stable_offset", "offset >= replica.high_watermark"),
        Edit(local_log.next_upload, "> replica.last_stable_offset", "> replica.high_watermark"),
        promise="P5",
        profile="tiering-transactions",
    ),
    _ablation(
        "tiering-aborted-in-blocks",
        "an uploaded block lists the aborted transactions that overlap it",
        "remote-log-mismatch G1a",
        Edit(upload._next_block, "finds_aborted=True", "finds_aborted=False"),
        promise="P5",
        profile="tiering-transactions",
    ),
    _ablation(
        "tiering-upload-continues",
        "a new leader continues the uploads at the committed end, even within one of its segments",
        "remote-log-mismatch",
        Edit(
            local_log.next_upload,
            "range(offset, segment.next_offset)",
            "range(max(segment.base_offset, replica.log.log_start_offset), segment.next_offset)",
        ),
        promise="P3",
    ),
    _ablation(
        "tiering-leader-epoch",
        "the controller accepts a manifest only from the current leader epoch",
        "commit-by-deposed-leader",
        Edit(remote_logs.commit_remote_log, "_check_leader(request, state)", "pass"),
        promise="P1",
    ),
    _ablation(
        "tiering-sweep-spares-uploads",
        "a sweep keeps the objects that a later revision may list",
        "remote-object-missing",
        Edit(garbage.sweep, "if can_be_listed_later(", "if False and can_be_listed_later("),
        promise="P1",
    ),
    _ablation(
        "tiering-sweep",
        "a leader deletes what failed uploads and deposed leaders have left",
        "remote-orphan",
        Edit(garbage.sweep, "        garbage.append(folder.path(name))\n", ""),
        promise="P10",
    ),
    _ablation(
        "tiering-deleted-topics",
        "the objects of a deleted topic are deleted",
        "remote-orphan",
        Edit(DeletedTopics._delete, "    await self._store.delete(names)\n", ""),
        promise="P10",
    ),
    _ablation(
        "tiering-other-history-kept",
        "a cluster that starts from a copy never sweeps what was uploaded after the copy",
        "remote-object-missing",
        Edit(garbage.sweep, " or is_kept(name, reserved)", ""),
        promise="P1",
        dormant=_NO_COPIES,
    ),
    _ablation(
        "tiering-revision-before-objects",
        "a leader commits a revision before it writes, so that a copy can tell its objects from garbage",
        "remote-object-missing",
        Edit(RemoteWriter._claim, "replica.remote.revision + 1", "replica.remote.revision"),
        promise="P1",
        dormant=_NO_COPIES,
    ),
    _ablation(
        "tiering-manifest-before-trim",
        "a new leader deletes local segments only after it has read the manifest that lists their objects",
        "remote-record-lost",
        Edit(LedPartition._locally_expired_offset, "self._writer.has_read_manifest", "True"),
        promise="P1",
        dormant=_NO_COPIES,
    ),
    _ablation(
        "tiering-shared-store",
        "a leader keeps its segments until its in-sync replicas have confirmed that they can read the store",
        "store-not-shared",
        Edit(LedPartition._locally_expired_offset, " or self.unshared_replicas()", ""),
        promise="P1",
    ),
    _ablation(
        "tiering-readable-start",
        "clients are given the first readable offset as the start, not the first local one",
        "false-log-start",
        Edit(Replica.start_offset, " or hidden_offset < self.remote.end_offset", ""),
        promise="P3",
    ),
    _ablation(
        "tiering-start-merged",
        "a manifest that was prepared before a deletion does not lower the start offset",
        "start-offset-regression",
        Edit(
            RemoteLog.merge, "max(self.start_offset, other.start_offset)", "max(newer.start_offset, other.start_offset)"
        ),
        dormant="few runs commit a deletion between the preparation of a manifest and its commit",
        promise="P3",
    ),
    _ablation(
        "tiering-deletion-committed",
        "a deletion of records is acknowledged only when the new start offset is committed",
        "start-offset-regression",
        Edit(Leadership.when_start_committed, "offset = replica.hidden_offset", "offset = 0"),
        promise="P3",
    ),
    _ablation(
        "tiering-read-overtaken",
        "a local read continues in the store if its segment is deleted meanwhile",
        "false-log-start wrong-batch-served G1a",
        Edit(reads.read_local, "if remote_source(replica, offset) is None:", "if True:"),
        Edit(reads.read_local, "if offset < log.log_start_offset and", "if False and"),
        promise="P3",
        profile="tiering-slow-disks",
        dormant="few runs delete a local segment between the start of a read and its work on a disk thread",
    ),
    _ablation(
        "tiering-time-in-store",
        "a lookup by time also searches the store",
        "wrong-offset-for-time",
        Edit(reads.find_by_timestamp, "return remote or local", "return local"),
        promise="P3",
    ),
    _ablation(
        "tiering-block-checksum",
        "a block from the store is served only if it matches its checksum",
        "wrong-batch-served wrong-offset-for-time",
        Edit(
            blocks.decode_block,
            "_verified(data, entry.size_bytes, entry.checksum, segment, entry)",
            "bytes(data or b'')",
        ),
        promise="P8",
    ),
)
