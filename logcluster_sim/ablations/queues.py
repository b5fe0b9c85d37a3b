"""Queue safeguards: the outcome of a delivery survives changes of the partition leader."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

ABLATIONS: Final = (
    Ablation(
        name="queue-answer-when-kept",
        safeguard="a settlement is confirmed to the worker only after it is committed",
        promise="P7",
        source="Pulsar issues 4849 and 22709: acknowledged messages are redelivered after a failover",
        expected=frozenset({"acked-redelivered", "rejected-redelivered", "delivery-count"}),
        profile="queues",
    ),
    Ablation(
        name="queue-fencing",
        safeguard="after a leader has loaded a queue's state, earlier leaders can no longer write it",
        promise="P7",
        source="KIP-932: the state epoch of a share-partition",
        expected=frozenset({"acked-redelivered", "rejected-redelivered", "delivery-count", "queue-went-back"}),
        dormant=(
            "writes of a former leader rarely arrive that late; the scenario "
            "`queue-written-by-a-former-leader` forces it"
        ),
    ),
    Ablation(
        name="queue-lock-of-session",
        safeguard="only the worker that holds a record can release or reject it",
        promise="P7",
        source="KIP-932: acknowledgements from a member that does not hold the record are rejected",
        expected=frozenset({"non-holder-settled", "delivery-count"}),
        dormant=(
            "simulated workers rarely settle a record that late; the scenario `released-by-a-former-holder` forces it"
        ),
    ),
    Ablation(
        name="queue-first-outcome",
        safeguard="the first outcome of a delivery is stored, and a later accept is rejected",
        promise="P7",
        source="clients of release 0.2.0: an accept follows every handler that returns",
        expected=frozenset({"ended-twice"}),
        dormant="the client sends one outcome for each delivery; the scenario `accepted-after-its-release` sends two",
    ),
    Ablation(
        name="queue-key-held-by-failed",
        safeguard="a failed record that awaits redelivery blocks later records with the same key",
        promise="P7",
        source="Pulsar's Key_Shared subscriptions: redelivered messages out of order",
        expected=frozenset({"key-order"}),
        profile="queues",
    ),
    Ablation(
        name="queue-history-kept",
        safeguard="the start offset passes a record only when the record is finished or is tracked individually",
        promise="P7",
        source="KAFKA-18494: gaps in the state of a reloaded share-partition",
        expected=frozenset({"lost-job", "delivery-count"}),
        profile="queues",
    ),
    Ablation(
        name="queue-way-when-kept",
        safeguard="a redelivery, or the next record with the same key, waits until the previous outcome is committed",
        promise="P7",
        source="a leader that can reach its workers but not the coordinator",
        expected=frozenset({"key-order", "delivery-count"}),
        profile="queues",
    ),
)
