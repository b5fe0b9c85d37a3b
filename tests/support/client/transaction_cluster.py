"""A coordinator of transactional ids in memory, and partitions that ask it, as docs/protocol/transactions.md says.

What counts is decided here and nowhere else: `committed` gives the records that a reader of committed ones would get.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from logcluster.model import errors
from logcluster.record.batch import decode_records, read_header
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb
from support.client.fake_cluster import FakeCluster

COMMIT, ABORT = pb.TRANSACTION_OUTCOME_COMMIT, pb.TRANSACTION_OUTCOME_ABORT


def timed_out() -> errors.TransactionAborted:
    return errors.TransactionAborted("the transaction was aborted: it was open for longer than its timeout")


@dataclass
class ModelId:
    """What the coordinator knows of a transactional id."""

    producer_id: int
    epoch: int = 0
    first_epoch: int = 0
    instances: list[str] = field(default_factory=list)
    participants: set[object] = field(default_factory=set)
    """Of the open transaction."""
    ended: dict[int, tuple[int, str]] = field(default_factory=dict)
    """By epoch: the outcome, and who wanted it."""

    def end(self, outcome: int, cause: str) -> None:
        self.ended[self.epoch] = outcome, cause
        self.epoch += 1
        self.participants = set()


class TransactionCluster(FakeCluster):
    """Broker `coordinator_id` coordinates all transactional ids."""

    def __init__(self, brokers: int = 3) -> None:
        super().__init__(brokers)
        self.coordinator_id = 1
        self.ids: dict[str, ModelId] = {}
        self.resumed_count = 0
        self.continued: list[bool] = []
        """What each end of a transaction said of the next one."""

    def count(self, method: str) -> int:
        return sum(called == method for _, called in self.calls)

    def time_out(self, name: str = "t1") -> None:
        """The open transaction has been open for too long."""
        self.ids[name].end(ABORT, "timeout")

    def committed(self, topic: str) -> list[list[bytes | None]]:
        """By partition, what readers of committed records get."""
        outcomes = {
            (state.producer_id, epoch): outcome
            for state in self.ids.values()
            for epoch, (outcome, _) in state.ended.items()
        }
        found: list[list[bytes | None]] = []
        for partition in self.topics[topic]:
            found.append([])
            for batch in partition.batches:
                header = read_header(batch)
                key = header.producer_id, header.producer_epoch
                if not header.is_transactional or outcomes.get(key) == COMMIT:
                    found[-1] += [record.value for record in decode_records(batch)]
        return found

    # What brokers answer.

    def _coordinated(self, broker_id: int, name: str) -> ModelId:
        if broker_id != self.coordinator_id:
            raise errors.NotCoordinator(f"broker {broker_id} does not coordinate {name}")
        if name not in self.ids:
            raise errors.TransactionalIdNotFound(name)
        return self.ids[name]

    def _current(self, name: str, producer_id: int, epoch: int) -> ModelId:
        state = self.ids[name]
        if producer_id != state.producer_id or epoch < state.first_epoch:
            raise errors.ProducerFenced()
        if epoch in state.ended and state.ended[epoch][1] == "timeout":
            raise timed_out()
        if epoch != state.epoch:
            raise errors.InvalidProducerEpoch("the transaction is over")
        return state

    def _FindTransactionCoordinators(self, broker_id: int, request: Any) -> Any:
        response = pb.FindTransactionCoordinatorsResponse()
        for name in request.transactional_ids:
            response.coordinators.add(transactional_id=name, broker_id=self.coordinator_id)
        return response

    def _InitTransactions(self, broker_id: int, request: Any) -> Any:
        if request.transactional_id not in self.ids and broker_id == self.coordinator_id:
            self.next_producer_id += 1
            self.ids[request.transactional_id] = ModelId(self.next_producer_id, epoch=-1)
        state = self._coordinated(broker_id, request.transactional_id)
        instance, instances = request.instance_id, state.instances
        self.resumed_count += request.resumes
        if instance in instances[:-1] or (request.resumes and instance not in instances):
            raise errors.ProducerFenced()
        if not instances or instances[-1] != instance:
            if state.epoch >= 0:
                state.end(ABORT, "instance")
            else:
                state.epoch = 0
            state.first_epoch = state.epoch
            instances.append(instance)
        elif request.resumes and (request.producer_id, request.producer_epoch) == (state.producer_id, state.epoch):
            state.end(ABORT, "producer")
        return pb.InitTransactionsResponse(producer_id=state.producer_id, producer_epoch=state.epoch)

    def _EndTransaction(self, broker_id: int, request: Any) -> Any:
        self.continued.append(request.continues)
        named = request.transaction
        state = self._coordinated(broker_id, named.transactional_id)
        outcome, cause = state.ended.get(named.producer_epoch, (0, ""))
        if named.producer_epoch == state.epoch - 1 and cause != "instance":
            if outcome != request.outcome:
                raise timed_out() if cause == "timeout" else errors.InvalidTransactionState()
        else:
            self._current(named.transactional_id, named.producer_id, named.producer_epoch).end(
                request.outcome, "producer"
            )
        return pb.EndTransactionResponse(producer_id=state.producer_id, producer_epoch=state.epoch)

    def _append(self, broker_id: int, request: Any, item: Any) -> int:
        """As without transactions, but the partition asks the coordinator first."""
        header = read_header(item.batch)
        assert header.is_transactional == bool(request.transactional_id)
        self._led(broker_id, item)
        if header.is_transactional:
            state = self._current(request.transactional_id, header.producer_id, header.producer_epoch)
            state.participants.add((item.topic, item.partition))
        return super()._append(broker_id, request, item)
