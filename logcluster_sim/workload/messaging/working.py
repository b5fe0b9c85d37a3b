"""Queue workers that use every action, and a pipeline that reads from a queue."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from logcluster.wire.gen.logcluster.v1 import leases_pb2, messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.leases_pb2 import RecordLease
from logcluster_sim.workload.messaging.actor import MessagingActor
from logcluster_sim.workload.messaging.book import EVENTS, QUEUE_PIPELINE, WORKERS, Place
from logcluster_sim.workload.messaging.client import MessagingClient, Transactor

FINAL_ACTIONS: Final = (pb.SETTLE_ACTION_ACKNOWLEDGE, pb.SETTLE_ACTION_REJECT)
OTHER_ACTIONS: Final = (pb.SETTLE_ACTION_RETRY, pb.SETTLE_ACTION_EXTEND, pb.SETTLE_ACTION_RELEASE)
ROUNDING_MS: Final = 2


def _place(lease: RecordLease) -> Place:
    return Place(lease.partition, lease.record.offset)


class WorkerActor(MessagingActor):
    """Receives and settles jobs. It lets some leases expire, including those that it has extended."""

    group = WORKERS

    async def use(self, client: MessagingClient) -> None:
        self._voice.mark("subscribe", [EVENTS])
        self._transactor = Transactor(client)
        while not self.is_stopping:
            leases = await self._receive(client)
            await self.handle()
            if leases and not self.happens(0.05):
                await self._process(client, leases)

    async def _receive(self, client: MessagingClient) -> Sequence[RecordLease]:
        book, rng, asked_at = self.book, self.rng, self.world.loop.time()
        count, lease_ms = (50, 3_000) if book.is_calm else (rng.choice((1, 5, 20)), rng.choice((0, 1_000, 2_000)))
        wait_ms = 0 if self.happens(0.2) else 1_000
        response = await client.receive(self.group, EVENTS, count, lease_ms=lease_ms, max_wait_ms=wait_ms)
        for lease in response.leases:
            self.note_read([(EVENTS, lease.partition, lease.record)])
            place = _place(lease)
            if book.finished.get((self.group, place), math.inf) < asked_at:
                self.report("messaging-redelivered", f"{place} has returned to {self.group} after it was finished")
            until = book.hidden.get((self.group, place, lease.delivery_count - 1), 0)
            if book.has_true_clocks and self.world.loop.time() < until:
                self.report("messaging-early", f"{place} was hidden from {self.group} until {until:.3f} s")
            self._hide(lease, asked_at, response.lease_ms)
        return response.leases

    def _hide(self, lease: RecordLease, since: float = 0, duration_ms: int = 0) -> None:
        self.book.hidden[self.group, _place(lease), lease.delivery_count] = since + (duration_ms - ROUNDING_MS) / 1000

    async def _process(self, client: MessagingClient, leases: Sequence[RecordLease]) -> None:
        choices = (*FINAL_ACTIONS, *OTHER_ACTIONS)
        kinds = [self.rng.choice(choices) if self.happens(0.4) else pb.SETTLE_ACTION_ACKNOWLEDGE for _ in leases]
        await self._settle(client, leases, kinds)

    async def _settle(
        self, client: MessagingClient, leases: Sequence[RecordLease], kinds: Sequence[pb.SettleAction.ValueType]
    ) -> None:
        actions, asked_at = [], self.world.loop.time()
        for lease, kind in zip(leases, kinds, strict=True):
            is_delayed = kind == pb.SETTLE_ACTION_RETRY and self.book.has_true_clocks and self.happens(0.5)
            delay_ms = self.rng.choice((1_000, 2_500)) if is_delayed or kind == pb.SETTLE_ACTION_EXTEND else None
            actions.append(pb.ReceiptAction(receipt=lease.receipt, action=kind, delay_ms=delay_ms))
            self._hide(lease)
            if kind in FINAL_ACTIONS:
                self.note_acknowledged([_place(lease)])
        outcomes = await client.settle(self.group, EVENTS, actions)
        for lease, action, outcome in zip(leases, actions, outcomes, strict=True):
            if outcome == leases_pb2.RECEIPT_OUTCOME_INVALID:
                self.report("messaging-refused", f"the receipt of {_place(lease)} is called invalid")
            elif outcome == leases_pb2.RECEIPT_OUTCOME_DONE:
                self.ledger.count("messaging.settled", pb.SettleAction.Name(action.action).rpartition("_")[2].lower())
                self._hide(lease, asked_at, action.delay_ms)
                if action.action in FINAL_ACTIONS:
                    self._note_finished(lease)

    def _note_finished(self, lease: RecordLease) -> None:
        self.book.finished.setdefault((self.group, _place(lease)), self.world.loop.time())


class QueuePipelineActor(WorkerActor):
    """Writes the results of its jobs in transactions."""

    group = QUEUE_PIPELINE

    async def _process(self, client: MessagingClient, leases: Sequence[RecordLease]) -> None:
        receipts = [pb.QueueReceipt(group=self.group, topic=EVENTS, receipt=lease.receipt) for lease in leases]
        for lease in leases:
            self._hide(lease)  # an aborted transaction may end the lease
        if await self.transact(self._transactor, map(_place, leases), receipts=receipts):
            for lease in leases:
                self._note_finished(lease)
        else:
            await self._settle(client, leases, [pb.SETTLE_ACTION_RETRY] * len(leases))
