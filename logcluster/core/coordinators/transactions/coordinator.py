"""The transaction coordinator: every change of a transactional id, as records. See docs/protocol/transactions.md.

Three rules keep transactions apart. Only the current producer epoch can start or end a transaction. Every end creates
the next epoch. A transaction waits until the previous one has fully completed.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Final

from logcluster.core.coordinators.machine import Coordinator, Result
from logcluster.core.coordinators.transactions.records import (
    ENDING,
    EndCause,
    EndedTransaction,
    IdRecord,
    IdValue,
    OpenRecord,
    OpenValue,
    PreparedRecord,
    ProducerKey,
    TransactionRecord,
)
from logcluster.core.coordinators.transactions.refusals import merge_refusals
from logcluster.core.coordinators.transactions.requests import (
    InitResult,
    InitTransactions,
    TransactionDescription,
    TransactionListing,
    TransactionSettings,
    UncheckedBatches,
)
from logcluster.core.coordinators.transactions.transactional_id import TransactionalId, check_transactional_id
from logcluster.model.errors import (
    ConcurrentTransactions,
    InvalidProducerEpoch,
    InvalidRequest,
    InvalidTransactionState,
    InvalidTransactionTimeout,
    LogClusterError,
    ProducerFenced,
    TransactionAborted,
    TransactionalIdNotFound,
)
from logcluster.model.ids import TopicIdPartition
from logcluster.model.internal_topics import TRANSACTION_TOPIC
from logcluster.model.limits import INSTANCE_ID_BYTES_MAX, TRANSACTION_EPOCH_MAX
from logcluster.model.probes import probe
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, RefusalReport, RefusedBatch, TransactionIdentity, name_of

REASONS: Final[dict[EndCause, str]] = {
    "producer": "",
    "timeout": "it exceeded its timeout",
    "instance": "another producer started with the same transactional id",
    "operator": "an operator aborted it",
    "decision": "the prepared transaction was resolved as aborted",
    "refusal": "a broker refused one of its batches",
}

AnyResult = Result[TransactionRecord, None]
EndResponse = ProducerKey | UncheckedBatches | TransactionAborted


class TransactionCoordinator(Coordinator[TransactionalId, TransactionRecord]):
    """The request handlers for transactional ids.

    Each receives the entity, the monotonic time and the wall-clock time.
    """

    topic = TRANSACTION_TOPIC

    def __init__(self, settings: TransactionSettings) -> None:
        self.settings = settings

    def new_entity(self, key: str) -> TransactionalId:
        """A transactional id that nobody uses."""
        return TransactionalId(key)

    def shard_key(self, key: str) -> str:
        """Prepared transactions are coordinated with the name that they were prepared under."""
        return name_of(key)

    # -- instances -------------------------------------------------------------------------------------------------

    def check_init(self, request: InitTransactions) -> None:
        """Check what can be checked without the id.

        Raises:
            InvalidRequest: the id or the instance id is impossible.
            InvalidTransactionTimeout: the timeout is.
        """
        check_transactional_id(request.transactional_id)
        is_known = request.resumes and request.latest is not None
        if not (request.instance_id or is_known) or len(request.instance_id.encode()) > INSTANCE_ID_BYTES_MAX:
            raise InvalidRequest(f"the instance id must have between 1 and {INSTANCE_ID_BYTES_MAX} bytes")
        if not 0 <= request.timeout_ms <= self.settings.timeout_ms_max:
            raise InvalidTransactionTimeout(
                f"the transaction timeout must be between 0 and {self.settings.timeout_ms_max} ms, got "
                f"{request.timeout_ms} ms"
            )

    def init(
        self, entity: TransactionalId, request: InitTransactions, new_producer_id: int | None, now_ms: int, wall_ms: int
    ) -> Result[TransactionRecord, InitResult]:
        """Let an instance begin or go on: whoever came before it is fenced, and what is open is aborted.

        Args:
            new_producer_id: for an id that needs one.

        Raises:
            ConcurrentTransactions: see `_end`.
            ProducerFenced: another instance has begun since this one did.
            TransactionalIdNotFound, InvalidTransactionState: there is no prepared transaction, or it is decided.
        """
        if request.is_prepared:
            entity.check_undecided()
        value = entity.value
        timeout_ms = request.timeout_ms or self.settings.timeout_ms
        if value is None:
            if new_producer_id is None:
                return Result(response=InitResult(None))
            first = ProducerKey(new_producer_id, 0)
            value = IdValue(first, 0, request.instance_id, "", timeout_ms, wall_ms, None, request.principal)
            return Result(records=(IdRecord(entity.name, value),), response=InitResult(first))
        is_same = _is_instance(request, value)
        if not is_same and (request.resumes or request.instance_id == value.previous_instance_id):
            raise _fenced()
        is_usable = value.producer.producer_epoch <= TRANSACTION_EPOCH_MAX
        knows_newest = request.latest is None or request.latest.is_of(value.producer)
        is_repeated = is_same and not (request.resumes and knows_newest)
        if is_repeated and is_usable:
            probe("transactions.init.repeated")
            return Result(response=InitResult(value.producer, entity.is_ending))
        if value.producer.producer_epoch >= TRANSACTION_EPOCH_MAX and new_producer_id is None:
            return Result(response=InitResult(None))
        before, following = value.producer, _following(value.producer, new_producer_id)
        records: tuple[TransactionRecord, ...] = ()
        if entity.current is not None:
            probe("transactions.init.aborted_open")
            value, records = self._end(entity, value, "abort", "producer" if is_same else "instance", following)
        value = value._replace(
            producer=following, timeout_ms=timeout_ms, used_ms=wall_ms, principal=request.principal, refusals=None
        )
        if following.producer_id != before.producer_id:
            value = value._replace(first_epoch=0)
        if not is_same:
            value = value._replace(
                first_epoch=following.producer_epoch,
                instance_id=request.instance_id,
                previous_instance_id=value.instance_id,
            )
        is_ending = entity.is_ending or bool(records)
        return Result(records=(IdRecord(entity.name, value), *records), response=InitResult(following, is_ending))

    # -- participants ----------------------------------------------------------------------------------------------

    def add(
        self,
        entity: TransactionalId,
        transaction: TransactionIdentity,
        partitions: Sequence[TopicIdPartition],
        groups: Sequence[str],
        queues: Sequence[QueuePartitionKey],
        now_ms: int,
        wall_ms: int,
    ) -> Result[TransactionRecord, int]:
        """Make partitions, groups and queues part of a transaction, which begins with the first of them.

        The response is its number.

        Raises:
            InvalidTransactionState: queues do not know transactions whose producer keeps its epoch.
            TransactionAborted: the id was forgotten, because nobody used it; its producer can begin again.
            ConcurrentTransactions: the one before it is still being ended.
            InvalidRequest: there are too many participants.
            LimitExceeded: the user's share of the pool is used up.
            LogClusterError: it is not the current transaction, see `_refusal`.
        """
        producer = entity.newest(transaction)
        value = _current_to_join(entity, producer)
        if queues and producer.number:
            raise InvalidTransactionState(
                "queue records can be accepted only in a transaction that has its own producer epoch"
            )
        if entity.is_ending:
            probe("transactions.add.waits_for_previous")
            raise ConcurrentTransactions("the previous transaction is still completing")
        before = entity.current
        after = OpenValue(
            "ongoing",
            producer,
            _with(() if before is None else before.partitions, partitions),
            _with(() if before is None else before.groups, groups),
            before.began_ms if before is not None and entity.is_ongoing else wall_ms,
            queues=_with(() if before is None else before.queues, queues),
        )
        if after == before or not after.participant_count:
            return Result(response=producer.number)
        count, count_max = after.participant_count, self.settings.participants_max
        if count > count_max:
            raise InvalidRequest(
                f"the transaction would include {count} partitions, groups and queues, but the limit is {count_max}",
                hint="commit or abort the transaction, and start a new one",
            )
        if self.pool is not None:
            self.pool.check(value.principal, after.size_bytes - entity.memory_bytes)
        return Result(
            records=(OpenRecord(entity.name, after),),
            response=producer.number,
            on_appended=None if entity.is_ongoing else partial(entity.wait_until, now_ms + value.timeout_ms),
        )

    def verify(
        self,
        entity: TransactionalId,
        transaction: TransactionIdentity,
        partitions: Sequence[TopicIdPartition],
        groups: Sequence[str],
        _now_ms: int,
        _wall_ms: int,
    ) -> Result[TransactionRecord, int]:
        """Say which transaction partitions and groups were announced for; the response is its number.

        Something of a producer that keeps its epoch may come late. So it never begins a transaction (KIP-890).

        Raises:
            InvalidTransactionState: they are not part of the open transaction.
            TransactionAborted: as `add`.
            LogClusterError: it is not the current transaction, see `_refusal`.
        """
        producer = entity.newest(transaction)
        _current_to_join(entity, producer)
        current = entity.current
        if current is None or _with(current.partitions, partitions) != current.partitions:
            is_part = False
        else:
            is_part = _with(current.groups, groups) == current.groups
        # ablation announced-partitions-only: False
        if not is_part:
            probe("transactions.unannounced.refused")
            raise InvalidTransactionState("the producer has not added the partition or group to its open transaction")
        return Result(response=producer.number)

    def note_refusals(self, entity: TransactionalId, report: RefusalReport, _now_ms: int, _wall_ms: int) -> AnyResult:
        """Record that leaders have refused batches, unless their transaction is over.

        It stays open, because older Kafka clients survive only an abort of their own.
        """
        value, producer = entity.value, entity.newest(report.transaction)
        if (
            value is None
            or value.producer != producer
            or producer.producer_epoch > TRANSACTION_EPOCH_MAX
            or (report.is_announced and not entity.is_ongoing)
            or report.unauthorized_principal not in (None, value.principal)
        ):
            return Result(response=None)
        refusals = merge_refusals(value.refusals, report.refusals)
        if refusals == value.refusals:
            return Result(response=None)
        return Result(records=(IdRecord(entity.name, value._replace(refusals=refusals)),), response=None)

    # -- ends ------------------------------------------------------------------------------------------------------

    def end(
        self,
        entity: TransactionalId,
        transaction: TransactionIdentity,
        outcome: Outcome,
        new_producer_id: int | None,
        _now_ms: int,
        wall_ms: int,
        *,
        continues: bool = False,
        keeps_epoch: bool = False,
        stored: Mapping[RefusedBatch, bool] = MappingProxyType({}),
    ) -> Result[TransactionRecord, EndResponse]:
        """Decide how a transaction ends; the response names the next one. Asked again, it answers the same.

        Without participants there is nothing to decide, but its epoch is used up all the same: a record of it that
        comes late begins nothing.

        A commit that would lack a refused batch aborts the transaction, and the response is the error to raise.

        Args:
            new_producer_id: for the next one, when the epochs of this producer id are used up.
            continues: the next one may begin in the same partitions without asking.
            keeps_epoch: the producer cannot be told of another epoch, and goes on with this one.
            stored: whether refused batches have been stored since; see `UncheckedBatches`.

        Raises:
            ConcurrentTransactions: see `_end`.
            TransactionAborted: it was to be committed, and the coordinator had aborted it.
            InvalidTransactionState: the producer had ended it the other way.
            LogClusterError: it is not the current transaction, see `_refusal`.
        """
        producer = entity.newest(transaction)
        # ablation epoch-per-transaction: first if entity.is_ongoing: producer = entity.open.producer
        last = None if entity.value is None else entity.value.last
        # ablation idempotent-end: False
        if last is not None and last.producer == producer and last.cause != "instance":
            return self._end_again(entity, last, outcome, new_producer_id)
        value = _current(entity, producer)
        if value.refusals is not None and outcome == "commit":
            batches = value.refusals.batches
            # ablation refusal-prevents-commit: False
            if value.refusals.is_final or not all(stored.get(batch, True) for batch in batches):
                return self._abort_incomplete(entity, value, new_producer_id, wall_ms)
            if not all(batch in stored for batch in batches):
                return Result(response=UncheckedBatches(batches))
        if keeps_epoch and entity.current is None and value.refusals is None:
            return _end_nothing(value, outcome)
        following = _next_in_epoch(producer) if keeps_epoch else _following(producer, new_producer_id)
        value, records = self._end(entity, value, outcome, "producer", following, continues=continues)
        value = value._replace(used_ms=wall_ms, last=EndedTransaction(producer, outcome, "producer", following))
        if outcome == "commit":
            records = (*records, *entity.decide(outcome, wall_ms))
        return Result(records=(IdRecord(entity.name, value), *records), response=value.producer)

    def _abort_incomplete(
        self, entity: TransactionalId, value: IdValue, new_producer_id: int | None, wall_ms: int
    ) -> Result[TransactionRecord, TransactionAborted]:
        probe("transactions.refusal.commit_failed")
        last = EndedTransaction(value.producer, "abort", "refusal", _following(value.producer, new_producer_id))
        value, records = self._end(entity, value, "abort", "refusal", last.following)
        value = value._replace(used_ms=wall_ms, last=last)
        return Result(records=(IdRecord(entity.name, value), *records), response=_aborted(last))

    def _end_again(
        self, entity: TransactionalId, last: EndedTransaction, outcome: Outcome, new_producer_id: int | None
    ) -> Result[TransactionRecord, ProducerKey]:
        probe("transactions.end.repeated")
        value = entity.value
        assert value is not None
        # ablation aborted-stays-aborted: False
        if last.outcome != outcome:
            if last.cause != "producer":
                raise _aborted(last)
            raise _ended_otherwise(last)
        if last.following.producer_epoch <= TRANSACTION_EPOCH_MAX or value.producer != last.following:
            return Result(response=last.following)
        # The coordinator had aborted the last one that this producer id could have.
        following = _following(last.following, new_producer_id)
        value = value._replace(producer=following, first_epoch=0, last=last._replace(following=following))
        return Result(records=(IdRecord(entity.name, value),), response=following)

    def _end(
        self,
        entity: TransactionalId,
        value: IdValue,
        outcome: Outcome,
        cause: EndCause,
        following: ProducerKey,
        *,
        continues: bool = False,
    ) -> tuple[IdValue, tuple[TransactionRecord, ...]]:
        """The id after its current transaction, and a record for those who have to be told.

        Raises:
            ConcurrentTransactions: it may have begun, and the one before it is still being ended.
        """
        transaction = entity.current
        is_same_id = following.producer_id == value.producer.producer_id
        if transaction is None or entity.is_ongoing:  # otherwise nobody knows whether there was one
            value = value._replace(last=EndedTransaction(value.producer, outcome, cause, following))
        value = value._replace(producer=following, first_epoch=value.first_epoch if is_same_id else 0, refusals=None)
        if transaction is None:
            return value, ()
        if entity.is_ending:
            probe("transactions.continued.waits_for_previous")
            raise ConcurrentTransactions("the previous transaction is still completing")
        is_possible = is_same_id and following.producer_epoch <= TRANSACTION_EPOCH_MAX
        is_possible = is_possible and not transaction.groups and not transaction.queues
        keeps_epoch = following.is_of(transaction.producer)
        ended = transaction._replace(
            state=ENDING[outcome],
            continues=continues and is_possible and not keeps_epoch,
            keeps_epoch=keeps_epoch,
        )
        return value, (OpenRecord(entity.name, ended),)

    def abort(self, entity: TransactionalId, producer_epoch: int | None, _now_ms: int, _wall_ms: int) -> AnyResult:
        """Abort an open transaction because an operator wants it.

        Args:
            producer_epoch: only this one; None: whichever is open.

        Raises:
            TransactionalIdNotFound: nobody uses the id.
            InvalidTransactionState: that transaction is not open.
        """
        value = entity.value
        if value is None:
            raise TransactionalIdNotFound(f"transactional id {entity.name!r} does not exist")
        if not entity.is_ongoing:
            raise InvalidTransactionState(f"transactional id {entity.name!r} has no open transaction")
        if producer_epoch is not None and producer_epoch != value.producer.producer_epoch:
            raise InvalidTransactionState(
                f"transactional id {entity.name!r} now has a different open transaction, with producer epoch "
                f"{value.producer.producer_epoch}"
            )
        return self.abort_because(entity, value, "operator")

    def abort_because(self, entity: TransactionalId, value: IdValue, cause: EndCause) -> AnyResult:
        """Abort a transaction, or at least use its epoch up, otherwise than by its producer."""
        # ablation aborted-epoch-is-over: self._end(entity, value, "abort", cause, _next_in_epoch(value.producer))
        value, records = self._end(entity, value, "abort", cause, _following(value.producer, None))
        return Result(records=(IdRecord(entity.name, value), *records), response=None)

    # -- time ------------------------------------------------------------------------------------------------------

    def expire(self, entity: TransactionalId, now_ms: int, wall_ms: int) -> AnyResult:
        """Abort a transaction that is open for too long; take out one that is ended everywhere."""
        value, transaction = entity.value, entity.open
        if value is None or transaction is None or entity.deadline_ms is None or entity.deadline_ms > now_ms:
            return Result(response=None)
        if entity.is_notified:
            # ablation continued-transactions: False
            if transaction.continues:
                probe("transactions.continued.given_up")
                return self.abort_because(entity, value, "timeout")
            return Result(records=(OpenRecord(entity.name, None),), response=None)
        if entity.deadline_ms == 0:
            # Out of storage. A wall clock that has jumped never gives more time than the timeout.
            remaining_ms = min(transaction.began_ms + value.timeout_ms - wall_ms, value.timeout_ms)
            if remaining_ms > 0:
                return Result(response=None, on_appended=partial(entity.wait_until, now_ms + remaining_ms))
        return self.abort_because(entity, value, "timeout")

    def forget_unused(self, entity: TransactionalId, _now_ms: int, wall_ms: int) -> Result[TransactionRecord, bool]:
        """Forget an id that nobody has used for long; the response says whether it goes. For a sweep over all ids."""
        value, prepared = entity.value, entity.prepared
        used_ms = max(0 if value is None else value.used_ms, 0 if prepared is None else prepared.changed_ms)
        is_used = entity.open is not None or entity.is_undecided or wall_ms - used_ms < self.settings.id_expiration_ms
        if is_used or (value is None and prepared is None):
            return Result(response=False)
        probe("transactions.id.expired")
        records: tuple[TransactionRecord, ...] = () if value is None else (IdRecord(entity.name, None),)
        return Result(
            records=records if prepared is None else (*records, PreparedRecord(entity.name, None)), response=True
        )

    # -- people ----------------------------------------------------------------------------------------------------

    def listing(
        self, entity: TransactionalId, _now_ms: int, wall_ms: int
    ) -> Result[TransactionRecord, TransactionListing | None]:
        """The id in a list; None: nobody uses it."""
        if entity.value is None:
            return Result(response=None)
        listing = _listing(entity, entity.value, wall_ms)
        is_used_token = entity.prepared is not None and listing.state == "empty"  # there may be many
        return Result(response=None if is_used_token else listing)

    def describe(
        self, entity: TransactionalId, _now_ms: int, wall_ms: int
    ) -> Result[TransactionRecord, TransactionDescription]:
        """Show an id.

        Raises:
            TransactionalIdNotFound: nobody uses it.
        """
        value = entity.value
        if value is None:
            raise TransactionalIdNotFound(f"transactional id {entity.name!r} does not exist")
        shown, last = None if entity.is_notified else entity.open, value.last
        return Result(
            response=TransactionDescription(
                listing=_listing(entity, value, wall_ms),
                timeout_ms=value.timeout_ms,
                partitions=() if shown is None else shown.partitions,
                groups=() if shown is None else shown.groups,
                queues=() if shown is None else shown.queues,
                last_outcome="" if last is None else last.outcome,
                last_reason="" if last is None else REASONS.get(last.cause, last.cause),
            )
        )


def _listing(entity: TransactionalId, value: IdValue, wall_ms: int) -> TransactionListing:
    """The id with the transaction that is open, or being ended."""
    shown = None if entity.is_notified else entity.open
    if shown is None:
        return TransactionListing(entity.name, "empty", value.producer)
    open_ms = max(0, wall_ms - shown.began_ms)
    return TransactionListing(entity.name, shown.state, shown.producer, shown.began_ms, open_ms)


def _with[Item: (str, TopicIdPartition, QueuePartitionKey)](
    known: tuple[Item, ...], added: Sequence[Item]
) -> tuple[Item, ...]:
    """All of them, sorted, without doubles; `known` is so already, and may be long."""
    new = {item for item in added if known[(at := bisect_left(known, item)) : at + 1] != (item,)}
    if not new:
        return known
    items = list(known)
    items.extend(new)
    items.sort()
    return tuple(items)


def _following(producer: ProducerKey, new_producer_id: int | None) -> ProducerKey:
    """What the next transaction is called; epochs that are used up begin again under a new producer id."""
    if producer.producer_epoch >= TRANSACTION_EPOCH_MAX and new_producer_id is not None:
        probe("transactions.epochs.used_up")
        return ProducerKey(new_producer_id, 0)
    return ProducerKey(producer.producer_id, producer.producer_epoch + 1)


def _next_in_epoch(producer: ProducerKey) -> ProducerKey:
    """What the next transaction is called if the producer keeps its epoch."""
    return producer._replace(number=producer.number + 1)


def _end_nothing(value: IdValue, outcome: Outcome) -> Result[TransactionRecord, ProducerKey]:
    """A producer that keeps its epoch ends a transaction without participants: mostly it asks again about the last one.

    Raises:
        InvalidTransactionState: that one ended the other way.
    """
    last = value.last
    if last is not None and last.following == value.producer and last.producer.is_of(value.producer):
        probe("transactions.end.repeated_in_epoch")
        if last.outcome != outcome:
            raise _ended_otherwise(last)
    return Result(response=value.producer)


def _ended_otherwise(last: EndedTransaction) -> InvalidTransactionState:
    done = "committed" if last.outcome == "commit" else "aborted"
    return InvalidTransactionState(f"the transaction was already {done}")


def _is_instance(request: InitTransactions, value: IdValue) -> bool:
    """Does the request come from the instance that uses the id? Without an instance id its producer epoch tells."""
    if request.instance_id:
        return request.instance_id == value.instance_id
    latest = request.latest
    is_same_id = latest is not None and latest.producer_id == value.producer.producer_id
    return is_same_id and latest is not None and latest.producer_epoch >= value.first_epoch


def _current_to_join(entity: TransactionalId, producer: ProducerKey) -> IdValue:
    """As `_current`, for who has something of the transaction.

    Raises:
        TransactionAborted: the id was forgotten, because nobody used it; its producer can begin again.
    """
    if entity.value is None:
        raise TransactionAborted(
            f"transactional id {entity.name!r} has expired because it was not used", expired_id=entity.name
        )
    return _current(entity, producer)


def _current(entity: TransactionalId, producer: ProducerKey) -> IdValue:
    """The id, if `producer` names the transaction that is open or comes next.

    Raises:
        LogClusterError: see `_refusal`.
    """
    value = entity.value
    if value is None:
        raise TransactionalIdNotFound(f"transactional id {entity.name!r} does not exist")
    if value.producer != producer or producer.producer_epoch > TRANSACTION_EPOCH_MAX:
        raise _refusal(value, producer)
    return value


def _refusal(value: IdValue, producer: ProducerKey) -> LogClusterError:
    """Why nothing can be done for a transaction that is not the current one."""
    last = value.last
    if last is not None and last.producer == producer:
        if last.cause == "instance":
            return _fenced()
        return InvalidProducerEpoch("the transaction has already ended") if last.cause == "producer" else _aborted(last)
    if producer.producer_id != value.producer.producer_id or producer.producer_epoch < value.first_epoch:
        return _fenced()
    return InvalidProducerEpoch("the transaction is not the producer's current transaction")


def _fenced() -> ProducerFenced:
    probe("transactions.producer.fenced")
    return ProducerFenced("a newer producer has started with the same transactional id")


def _aborted(last: EndedTransaction) -> TransactionAborted:
    return TransactionAborted(f"the transaction was aborted: {REASONS.get(last.cause, last.cause)}", cause=last.cause)
