"""Consumer group safeguards: fencing of commits, partition ownership, and coordinator loading (P6)."""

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
        safeguard="an offset commit with an unknown member id is rejected",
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
        safeguard=(
            "a member commits only for partitions that it owns, with the epoch of that assignment or a later one"
        ),
        promise="P6",
        source="KIP-848, KIP-1251",
        expected=ZOMBIE,
        profile="groups",
        patch=Patch(Edit(offsets._commit_one, "_check_fence(partition, topic, current, request.member_epoch)", "pass")),
    ),
    Ablation(
        name="commit-order",
        safeguard="a delayed offset commit cannot overwrite a later commit of the same member",
        promise="P6",
        source="KAFKA-8104",
        expected=ZOMBIE,
        dormant="requests on one connection stay in order, and a replaced coordinator cannot append",
        patch=Patch(Edit(offsets._check_order, "0 < request.sequence < session.commit_sequence", "False")),
    ),
    Ablation(
        name="answer-after-commit",
        safeguard="a coordinator responds only after the records that the response depends on are committed",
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
        safeguard="a coordinator confirms that it is still the leader before it returns committed offsets",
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
        safeguard="a coordinator serves requests only after it has loaded all records from earlier leaders",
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
        safeguard="a coordinator store that may have a gap after a power loss is rebuilt",
        promise="P6",
        source="RocksDB's kPointInTimeRecovery, which cannot detect a log truncated at a record boundary",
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
        safeguard="a partition is assigned to a member only when no other member owns it",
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
        safeguard="a partition is taken from its owner only after the owner confirms the revocation",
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
        safeguard="a heartbeat that predates the member's latest assignment revokes no partition",
        promise="P6",
        source="KIP-848; found by the model of groups",
        expected=SHARED,
        profile="groups",
        dormant="a client has at most one heartbeat in flight, and its connection does not duplicate requests",
        patch=Patch(Edit(assignment.lead, "if version is not None and version != current.version:", "if False:")),
    ),
    Ablation(
        name="commit-what-came-back",
        safeguard="automatic commits exclude the records that the application has not finished processing",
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
        safeguard="a queued commit uses the member id and epoch under which its records were read",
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
        safeguard="records that a read has collected are not committed before the read returns",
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
        safeguard="a background loop sends a member's heartbeats while the application blocks the event loop",
        promise="P6",
        source="kafka-python issue 2070, aiokafka issue 700",
        expected=frozenset({"evicted-within-limits", "handled-again"}),
        dormant=(
            "injected faults also evict members, which makes redelivery legal; a scenario shows it without faults"
        ),
        patch=Patch(
            Edit(BackgroundHeartbeat._is_due, "return last.again.member_id != self._over and", "return False and")
        ),
    ),
)
