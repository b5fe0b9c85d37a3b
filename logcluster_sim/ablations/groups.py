"""Consumer group safeguards: fencing of commits, partition ownership, and coordinator loading (P6)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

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
    ),
    Ablation(
        name="answer-after-commit",
        safeguard="a coordinator responds only after the records that the response depends on are committed",
        promise="P6",
        source="KIP-98, KIP-848",
        expected=FORGOTTEN,
        profile="groups",
    ),
    Ablation(
        name="fetch-is-not-stale",
        safeguard="a coordinator confirms that it is still the leader before it returns committed offsets",
        promise="P6",
        source="KIP-447; Raft paper, section 8",
        expected=FORGOTTEN,
        profile="groups",
    ),
    Ablation(
        name="load-to-the-epoch-start",
        safeguard="a coordinator serves requests only after it has loaded all records from earlier leaders",
        promise="P6",
        source="KAFKA-4362, KAFKA-5600",
        expected=FORGOTTEN,
        profile="groups",
    ),
    Ablation(
        name="coordinator-store-of-one-boot",
        safeguard="a coordinator store that may have a gap after a power loss is rebuilt",
        promise="P6",
        source="RocksDB's kPointInTimeRecovery, which cannot detect a log truncated at a record boundary",
        expected=FORGOTTEN,
        profile="quick-reboot",
    ),
    Ablation(
        name="partition-is-free-first",
        safeguard="a partition is assigned to a member only when no other member owns it",
        promise="P6",
        source="KIP-848",
        expected=SHARED,
        profile="groups",
    ),
    Ablation(
        name="two-step-revocation",
        safeguard="a partition is taken from its owner only after the owner confirms the revocation",
        promise="P6",
        source="KIP-848, KIP-429",
        expected=SHARED | ZOMBIE,
        profile="groups",
    ),
    Ablation(
        name="commit-what-came-back",
        safeguard="automatic commits exclude the records that the application has not finished processing",
        promise="P6",
        source="KIP-41",
        expected=frozenset({"skipped-records"}),
        profile="groups",
    ),
    Ablation(
        name="commit-as-who-read",
        safeguard="a queued commit uses the member id and epoch under which its records were read",
        promise="P6",
        source="KIP-447",
        expected=ZOMBIE,
        profile="groups",
    ),
    Ablation(
        name="commit-what-was-handed-out",
        safeguard="records that a read has collected are not committed before the read returns",
        promise="P6",
        source="found by the simulator",
        expected=frozenset({"skipped-records"}),
        profile="groups",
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
    ),
)
