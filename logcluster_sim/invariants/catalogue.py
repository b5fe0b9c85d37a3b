"""The names and descriptions of all invariants. Findings use these names.

Sources: the anomaly catalogues of Kafka's and TigerBeetle's simulators, the four properties in figure 3 of the Raft
paper, and the KIPs cited in the modules that check them.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

INVARIANTS: Final[Mapping[str, str]] = MappingProxyType(
    {
        # elections
        "split-brain": (
            "there is at most one leader per partition and leader epoch, and one active controller and Raft leader per "
            "term"
        ),
        "epoch-regression": (
            "a node never returns to an older leader epoch or term, and never changes or forgets its vote in a term"
        ),
        "unsafe-election": (
            "only an active in-sync or eligible replica is elected, and never one whose disk was replaced"
        ),
        "leader-completeness": "a new leader's log matches all records exposed in earlier leader epochs",
        "committed-record-lost": "a new leader's log contains all offsets exposed in earlier leader epochs",
        "ack-by-deposed-leader": (
            "a deposed leader exposes no record that a later leader did not have when it was elected"
        ),
        # replication
        "high-watermark-regression": (
            "the high watermark never decreases within a leader epoch, or in a log that was not truncated"
        ),
        "high-watermark-beyond-log-end": "the high watermark is within the log",
        "high-watermark-not-replicated": (
            "every ISR member has all records below the leader's high watermark (on disk with flush.mode=sync)"
        ),
        "high-watermark-invented": "a follower's high watermark never exceeds the highest one of any leader",
        "log-divergence": "below its high watermark, a replica has exactly the committed batches",
        "truncation-below-high-watermark": "a replica never truncates committed batches",
        "isr-divergence": "the replicas that a leader waits for include the ISR committed by the controller",
        "isr-member-incomplete": "a replica that is committed as in sync or eligible has all records exposed so far",
        "min-isr-violation": "nothing is committed while the ISR is below min.insync.replicas",
        # durability
        "durability-gap": "exposed records stay on at least min.insync.replicas disks",
        "restart-lost-records": "a restart recovers every committed batch that was on disk",
        # deletions
        "deleted-by-follower": "a follower's log start offset never exceeds the highest one of any leader",
        "expired-early": "with at most one wrong clock, a record stays for retention.ms of true time after its append",
        # moves
        "move-below-min-isr": "removing replicas never lowers the ISR below min.insync.replicas",
        "replica-deleted-early": "a broker deletes a replica's log only after its removal is committed",
        # tiered storage
        "remote-record-lost": "a record leaves the replicas only if it is in committed objects, deleted or expired",
        "store-not-shared": "a leader deletes uploaded records only if its in-sync replicas can read the store",
        "undecided-records-uploaded": "nothing at or above the last stable offset is uploaded",
        "remote-object-missing": "no object is missing that a committed manifest lists, or that a later one may list",
        "remote-log-mismatch": "a committed manifest lists exactly the committed batches, without a gap or an overlap",
        "commit-by-deposed-leader": "only the current leader of a partition commits a manifest",
        "start-offset-regression": "the committed start offset never decreases, and includes acknowledged deletions",
        "false-log-start": "no reader is told that records are gone, unless they were deleted or have expired",
        "false-damage": "no reader is told that an object is missing or damaged, unless the store has such a fault",
        "wrong-batch-served": "a fetch returns the committed batches from its offset on, without a gap",
        "wrong-offset-for-time": "a lookup by time skips no uploaded record that is as new",
        "remote-orphan": "at the end, the store has only objects that a committed manifest lists",
        "tiering-stalled": "at the end, closed segments are in the store, and deleted ones are not",
        # metadata
        "metadata-divergence": "nodes at the same metadata offset have the same state, even after loading a snapshot",
        "metadata-regression": "the metadata offset of a running node never decreases",
        "feature-level-unknown": ("the feature level never rises above what a node supports"),
        "rights-outlive-user": "the entry that deletes a user also removes its allow ACLs and its quotas",
        "topic-resurrection": "no replica of a deleted topic is active, and a topic name resolves to that topic's id",
        # quorum
        "raft-log-matching": "two nodes never have different entries at the same committed index",
        "raft-leader-completeness": "a new Raft leader has every entry committed in earlier terms",
        "raft-commit-regression": "the commit index of a running node never decreases",
        "raft-commit-not-durable": "a committed entry is in the stores of a majority of the voters",
        # producers, storage
        "producer-state-mismatch": "a replica's producer state matches its log",
        "marker-disagreement": "the markers of a transaction have the same outcome in all partitions",
        "undecided-records-served": (
            "read_committed consumers receive no record of a transaction that is open or whose marker is not committed"
        ),
        "orphaned-transaction": "every open transaction in a partition has a coordinator that will complete it",
        "prepared-record-in-topic": "the records of a prepared transaction are written to a topic only by its commit",
        "epoch-history-disorder": "a log's leader epoch history is ascending and matches its batches",
        "coordinator-store-mismatch": "a broker's stored group state equals the result of replaying the log",
        "queue-went-back": "a record that a queue has stored as finished stays finished and is not delivered again",
        "queue-key-order": "in a queue ordered by key, at most one record per key is held by a worker",
        "reserve-taken": "no user topic grows into the disk's reserve, and no internal topic into its last quarter",
        "stopped-by-exhaustion": "a full disk or a lack of open files stops no running node and no log directory",
        "turn-too-long": "no turn of a broker's event loop does more than a bounded amount of work",
        "sync-on-event-loop": "a node with an open listener syncs no file, directory or store on its event loop",
        "core-check": "every component's internal consistency check passes",
        "replicas-differ-at-rest": (
            "at the end, replicas that have caught up have the same bytes (for compacted topics, the same values)"
        ),
    }
)
