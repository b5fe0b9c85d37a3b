"""Safeguards of the catalog and the relay: routes are current, and a confirmed message is stored once and not lost."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

ABLATIONS: Final = (
    Ablation(
        name="confirm-after-commit",
        safeguard="a message is confirmed only when the queue's leader has committed it",
        promise="P1",
        source="RabbitMQ's publisher confirms for quorum queues",
        expected=frozenset({"routing-lost"}),
        profile="routing",
    ),
    Ablation(
        name="relay-retry-same-numbers",
        safeguard="the relay sends an unconfirmed batch to a new leader with its original sequence numbers",
        promise="P4",
        source="KIP-98: a retry is identified by producer id and sequence",
        expected=frozenset({"routing-stored-twice"}),
        profile="routing",
    ),
    Ablation(
        name="bind-barrier",
        safeguard="a change of the catalog returns only when every broker with a current view has applied it",
        promise="P1",
        source="a client that binds a queue, and then has another client publish through a different broker",
        expected=frozenset({"routing-stale-route"}),
        profile="routing",
    ),
    Ablation(
        name="redelivery-reservation",
        safeguard="a message is sent only when a stored reservation tells the next leader to mark it as redelivered",
        promise="P7",
        source="AMQP 0-9-1: the redelivered flag of basic.deliver",
        expected=frozenset({"routing-unmarked-repeat"}),
        profile="routing",
    ),
    Ablation(
        name="route-before-finish",
        safeguard="a dead letter is finished in its queue only when its targets have confirmed it",
        promise="P7",
        source="RabbitMQ's at-least-once dead-lettering",
        expected=frozenset({"routing-lost"}),
        profile="routing",
    ),
    Ablation(
        name="park-unrouted",
        safeguard="a dead letter that has no route is parked in a dead-letter topic",
        promise="P7",
        source="RabbitMQ's at-least-once dead-lettering, which keeps a letter that has no route",
        expected=frozenset({"routing-lost"}),
        profile="routing",
    ),
    Ablation(
        name="flush-after-store",
        safeguard="the leader confirms an acknowledgement only when the queue's state has stored it",
        promise="P7",
        source="a consumer that closes its channel after its last acknowledgement",
        expected=frozenset({"routing-ack-undone"}),
        profile="routing",
    ),
    Ablation(
        name="credit-counts-sent",
        safeguard="deliveries that are on their way count against a consumer's credit",
        promise="P7",
        source="AMQP 1.0, section 2.6.7: link credit is relative to the receiver's delivery count",
        expected=frozenset({"routing-beyond-credit"}),
        profile="routing",
    ),
    Ablation(
        name="unused-queue-grace",
        safeguard="a queue that has lost its consumers in a failure is kept for a grace period",
        promise="P1",
        source="AMQP 0-9-1: an auto-delete queue is deleted when all consumers have finished using it",
        expected=frozenset({"routing-deleted-in-use"}),
        profile="long-pauses",
    ),
    Ablation(
        name="exclusive-queue-grace",
        safeguard="the exclusive queues of a fenced broker are kept for a grace period",
        promise="P1",
        source="AMQP 0-9-1: an exclusive queue is deleted when its connection closes",
        expected=frozenset({"routing-deleted-in-use"}),
        profile="long-pauses",
    ),
    Ablation(
        name="lane-per-target",
        safeguard="each dead-letter target is retried on its own, and later letters go ahead to the others",
        promise="P7",
        source="a delay queue that dead-letters to a fanout exchange",
        expected=frozenset({"routing-starved"}),
        profile="routing",
    ),
    Ablation(
        name="delay-before-confirm",
        safeguard="a delayed message is confirmed only when its schedule coordinator has committed it",
        promise="P1",
        source="RabbitMQ's delayed-message plugin keeps a message on one node",
        expected=frozenset({"routing-lost"}),
        profile="routing",
    ),
    Ablation(
        name="letters-before-deletion",
        safeguard="an unused queue is deleted only when its dead letters are stored",
        promise="P7",
        source="a delay queue with x-expires",
        expected=frozenset({"routing-lost"}),
        profile="routing",
    ),
)
