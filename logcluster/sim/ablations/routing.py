"""Safeguards of the catalog and the relay: routes are current, and a confirmed message is stored once and not lost."""

from __future__ import annotations

from typing import Final

from logcluster.broker.catalog.leader import CatalogLeader
from logcluster.broker.queues.routing import RoutingTask
from logcluster.broker.relay.consuming.dispatch import Dispatch
from logcluster.broker.relay.consuming.lifetimes import Lifetimes
from logcluster.broker.relay.consuming.removal import Removal
from logcluster.broker.relay.consuming.served_queue import ServedQueue
from logcluster.broker.relay.consuming.stock import Stock
from logcluster.broker.relay.delaying import DelayedPublisher
from logcluster.broker.relay.publishing import Publisher
from logcluster.core.catalog.absences import Absences
from logcluster.core.relay.outbox import Outbox
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

ABLATIONS: Final = (
    Ablation(
        name="confirm-after-commit",
        safeguard="a message is confirmed only when the queue's leader has committed it",
        promise="P1",
        source="RabbitMQ's publisher confirms for quorum queues",
        expected=frozenset({"routing-lost"}),
        profile="routing",
        patch=Patch(
            Edit(
                Publisher._send,
                "self._carrier.send(request.broker, request.parcels, partial(self._on_results, request.attempts))",
                "self._carrier.send(request.broker, request.parcels, lambda _: None)\n"
                "    self._on_results(request.attempts, [None] * len(request.attempts))",
            )
        ),
    ),
    Ablation(
        name="relay-retry-same-numbers",
        safeguard="the relay sends an unconfirmed batch to a new leader with its original sequence numbers",
        promise="P4",
        source="KIP-98: a retry is identified by producer id and sequence",
        expected=frozenset({"routing-stored-twice"}),
        profile="routing",
        patch=Patch(Edit(Outbox.redirect, "self._rewind()", "self._start_over()\n    self._rewind()")),
    ),
    Ablation(
        name="bind-barrier",
        safeguard="a change of the catalog returns only when every broker with a current view has applied it",
        promise="P1",
        source="a client that binds a queue, and then has another client publish through a different broker",
        expected=frozenset({"routing-stale-route"}),
        profile="routing",
        patch=Patch(Edit(CatalogLeader.change, "await self.feed.settle(position.sequence)", "pass")),
    ),
    Ablation(
        name="redelivery-reservation",
        safeguard="a message is sent only when a stored reservation tells the next leader to mark it as redelivered",
        promise="P7",
        source="AMQP 0-9-1: the redelivered flag of basic.deliver",
        expected=frozenset({"routing-unmarked-repeat"}),
        profile="routing",
        patch=Patch(
            Edit(Stock.take, "core.relayed.reserve(offsets[-1], min(", "(offsets[-1], min("),
            Edit(Stock.take, "if not self.core.relayed.is_reserved(offsets[-1]):", "if False:"),
        ),
    ),
    Ablation(
        name="route-before-finish",
        safeguard="a dead letter is finished in its queue only when its targets have confirmed it",
        promise="P7",
        source="RabbitMQ's at-least-once dead-lettering",
        expected=frozenset({"routing-lost"}),
        profile="routing",
        patch=Patch(
            Edit(
                RoutingTask._send,
                "attempts = self._attempts.setdefault(target, _Attempts())",
                "self._ended.settle_copies(target, offsets)\n    self._on_change()\n"
                "    attempts = self._attempts.setdefault(target, _Attempts())",
            )
        ),
    ),
    Ablation(
        name="flush-after-store",
        safeguard="the leader confirms an acknowledgement only when the queue's state has stored it",
        promise="P7",
        source="a consumer that closes its channel after its last acknowledgement",
        expected=frozenset({"routing-ack-undone"}),
        profile="routing",
        patch=Patch(Edit(ServedQueue._confirm, " and unconfirmed[0][0] <= written_change", "")),
    ),
    Ablation(
        name="credit-counts-sent",
        safeguard="deliveries that are on their way count against a consumer's credit",
        promise="P7",
        source="AMQP 1.0, section 2.6.7: link credit is relative to the receiver's delivery count",
        expected=frozenset({"routing-beyond-credit"}),
        profile="routing",
        patch=Patch(Edit(Dispatch.update_credit, "holding.limit - holding.sent_count", "holding.limit")),
    ),
    Ablation(
        name="unused-queue-grace",
        safeguard="a queue that has lost its consumers in a failure is kept for a grace period",
        promise="P1",
        source="AMQP 0-9-1: an auto-delete queue is deleted when all consumers have finished using it",
        expected=frozenset({"routing-deleted-in-use"}),
        profile="long-pauses",
        patch=Patch(Edit(Lifetimes.is_in_doubt, "return remaining_ms > 0", "return False")),
    ),
    Ablation(
        name="exclusive-queue-grace",
        safeguard="the exclusive queues of a fenced broker are kept for a grace period",
        promise="P1",
        source="AMQP 0-9-1: an exclusive queue is deleted when its connection closes",
        expected=frozenset({"routing-deleted-in-use"}),
        profile="long-pauses",
        patch=Patch(Edit(Absences.is_overdue, ">= self.grace_ms", ">= 0")),
    ),
    Ablation(
        name="lane-per-target",
        safeguard="each dead-letter target is retried on its own, and later letters go ahead to the others",
        promise="P7",
        source="a delay queue that dead-letters to a fanout exchange",
        expected=frozenset({"routing-starved"}),
        profile="routing",
        patch=Patch(
            Edit(RoutingTask._step, "if routes.may_address:", "if routes.may_address and not routes.backlogs:"),
            Edit(RoutingTask._step, "is_new_due = routes.may_address", "is_new_due = not routes.backlogs"),
        ),
    ),
    Ablation(
        name="delay-before-confirm",
        safeguard="a delayed message is confirmed only when its schedule coordinator has committed it",
        promise="P1",
        source="RabbitMQ's delayed-message plugin keeps a message on one node",
        expected=frozenset({"routing-lost"}),
        profile="routing",
        patch=Patch(Edit(DelayedPublisher.publish, "return batch.confirmation", "return resolved(None)")),
    ),
    Ablation(
        name="letters-before-deletion",
        safeguard="an unused queue is deleted only when its dead letters are stored",
        promise="P7",
        source="a delay queue with x-expires",
        expected=frozenset({"routing-lost"}),
        profile="routing",
        patch=Patch(Edit(Removal._delete, "await self.count_letters(letters_wait_ms)", "False")),
    ),
)
