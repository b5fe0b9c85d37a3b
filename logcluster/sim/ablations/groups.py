"""Safeguards of consumer groups: who may commit, who may read, what a coordinator must know before it answers (P6)."""

from __future__ import annotations

from typing import Final

from logcluster.broker.coordinators.request_batch import RequestBatch
from logcluster.broker.coordinators.shard_leader import ShardLeader
from logcluster.client.fetching.deliveries import Deliveries
from logcluster.client.group.background_heartbeat import BackgroundHeartbeat
from logcluster.client.group.commits import Commits
from logcluster.core.coordinators.groups import assignment, offsets
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch
from logcluster.storage import shard_store

ZOMBIE: Final = frozenset({"commit-went-back", "commit-lost"})
"""How a commit shows that should have been refused."""
FORGOTTEN: Final = frozenset({"commit-lost", "commit-went-back", "core-check", "coordinator-store-mismatch"})
"""How a commit shows that was acknowledged and is gone."""
SHARED: Final = frozenset({"double-ownership", "core-check"})
"""How a partition shows that two members may read."""

ABLATIONS: Final = (
    Ablation(
        name="commit-by-members-only",
        safeguard="a commit under the id of a member that the group does not have is refused",
        promise="P6",
        source="KIP-848; KAFKA-5600",
        expected=ZOMBIE,
        profile="groups",
        patch=Patch(
            Edit(
                offsets._committer,
                "    if current is None:\n        raise UnknownMemberId(",
                "    if current is None:\n        return None\n        raise UnknownMemberId(",
            )
        ),
    ),
    Ablation(
        name="commit-fence",
        safeguard="a member commits only for partitions that it has, in the epoch in which it got them or later",
        promise="P6",
        source="KIP-848, KIP-1251",
        expected=ZOMBIE,
        profile="groups",
        patch=Patch(Edit(offsets._commit_one, "_check_fence(partition, topic, current, request.member_epoch)", "pass")),
    ),
    Ablation(
        name="commit-order",
        safeguard="a commit that was held up cannot undo a later one of the same member",
        promise="P6",
        source="KAFKA-8104",
        expected=ZOMBIE,
        dormant="requests of one connection keep their order, and a coordinator that was replaced appends nothing",
        patch=Patch(Edit(offsets._check_order, "0 < request.sequence < session.commit_sequence", "False")),
    ),
    Ablation(
        name="answer-after-commit",
        safeguard="a coordinator answers when the records behind the answer are committed",
        promise="P6",
        source="KIP-98, KIP-848",
        expected=FORGOTTEN,
        profile="groups",
        patch=Patch(
            Edit(
                RequestBatch._when_committed,
                "elif not leadership.when_committed(next_offset, request.deadline_ms, notify):",
                "else:",
            )
        ),
    ),
    Ablation(
        name="fetch-is-not-stale",
        safeguard="a coordinator that is asked for committed offsets proves first that it still leads",
        promise="P6",
        source="KIP-447; Raft paper, section 8",
        expected=FORGOTTEN,
        profile="groups",
        patch=Patch(
            Edit(
                RequestBatch.handle,
                "self._queries.append(_Query(request, partial(self._settle, request, result)))",
                "self._respond_later(request, result, held.last_offset)",
            )
        ),
    ),
    Ablation(
        name="load-to-the-epoch-start",
        safeguard="a coordinator serves when it has taken over everything from before its leadership",
        promise="P6",
        source="KAFKA-4362, KAFKA-5600",
        expected=FORGOTTEN,
        profile="groups",
        patch=Patch(
            Edit(
                ShardLeader.load,
                "if self._replica.high_watermark < self._load_target or self._standby.is_behind:",
                "if False:",
            )
        ),
    ),
    Ablation(
        name="coordinator-store-of-one-boot",
        safeguard="a coordinators' store that a power cut may have left with a hole starts over",
        promise="P6",
        source="RocksDB's kPointInTimeRecovery, which cannot see a log that ends early behind a whole record",
        expected=FORGOTTEN,
        profile="quick-reboot",
        patch=Patch(
            Edit(
                shard_store.begin_anew_after_boot,
                "if boot_id and store.get(_BOOT_KEY) == boot_id.encode():",
                "if store.get(_BOOT_KEY) is not None:",
            )
        ),
    ),
    Ablation(
        name="partition-is-free-first",
        safeguard="a partition is given to a member only when nobody else holds it",
        promise="P6",
        source="KIP-848",
        expected=SHARED,
        profile="groups",
        patch=Patch(
            Edit(
                assignment.lead,
                "is_free=lambda partition: holders.get(partition, member_id) == member_id,",
                "is_free=lambda partition: (holders, member_id) != (),",
            )
        ),
    ),
    Ablation(
        name="two-step-revocation",
        safeguard="a partition leaves its holder when the holder says that it has let go",
        promise="P6",
        source="KIP-848, KIP-429",
        expected=SHARED | ZOMBIE,
        profile="groups",
        patch=Patch(
            Edit(
                assignment.reconcile,
                "        (partition, epoch) for partition, epoch in current.assigned.items() if partition not in "
                "target.partitions\n",
                "        (partition, epoch) for partition, epoch in current.assigned.items() if False\n",
            )
        ),
    ),
    Ablation(
        name="owned-of-the-newest-assignment",
        safeguard="a heartbeat from before its sender's newest assignment gives nothing up",
        promise="P6",
        source="KIP-848; found by the model of groups",
        expected=SHARED,
        profile="groups",
        dormant="a client has one heartbeat under way at a time, and its connection repeats nothing",
        patch=Patch(Edit(assignment.lead, "if version is not None and version != current.version:", "if False:")),
    ),
    Ablation(
        name="commit-what-came-back",
        safeguard="automatic commits stop below the records that the application has not come back from",
        promise="P6",
        source="KIP-41",
        expected=frozenset({"skipped-records"}),
        profile="groups",
        patch=Patch(
            Edit(
                Deliveries.commit_limit,
                "places = (self.first_unprocessed(state), state.position)",
                "places = (None, state.position)",
            )
        ),
    ),
    Ablation(
        name="commit-as-who-read",
        safeguard="a commit that waited for another one is that of the membership in which its records were read",
        promise="P6",
        source="KIP-447",
        expected=ZOMBIE,
        profile="groups",
        patch=Patch(
            Edit(
                Commits._commit,
                "request.sequence = self._sequence",
                "request.sequence, request.member_id, request.member_epoch = "
                "self._sequence, self._membership.member_id, self._membership.member_epoch",
            )
        ),
    ),
    Ablation(
        name="commit-what-was-handed-out",
        safeguard="what a read gathers is not committed before the read has returned",
        promise="P6",
        source="found by the simulator",
        expected=frozenset({"skipped-records"}),
        profile="groups",
        patch=Patch(
            Edit(
                Deliveries.commit_limit,
                "places = (self.first_unprocessed(state), state.position)",
                "places = (None if self.since_ms is None else self.first_unprocessed(state), state.position)",
            )
        ),
    ),
    Ablation(
        name="heartbeats-beside-the-loop",
        safeguard="a member whose application keeps the event loop busy is kept in the group by a second loop",
        promise="P6",
        source="kafka-python issue 2070, aiokafka issue 700",
        expected=frozenset({"evicted-within-limits", "handled-again"}),
        dormant="faults of a run evict members, too, and excuse what comes again; a scenario shows it without faults",
        patch=Patch(
            Edit(BackgroundHeartbeat._is_due, "return last.again.member_id != self._over and", "return False and")
        ),
    ),
)
