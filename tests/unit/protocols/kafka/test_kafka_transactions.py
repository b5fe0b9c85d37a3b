"""Producer ids and transactions, asked for in every version that Kafka's clients use."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from kafka_messages import Connection, ask

from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.groups import GroupRequests
from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.broker.requests.transactions import TransactionRequests
from logcluster.core.coordinators.groups.requests import CommitOffsets, CommitResult
from logcluster.core.coordinators.transactions.coordinator import TransactionCoordinator
from logcluster.core.coordinators.transactions.records import ProducerKey
from logcluster.core.coordinators.transactions.requests import InitTransactions, TransactionSettings
from logcluster.core.coordinators.transactions.transactional_id import TransactionalId
from logcluster.model.errors import (
    ConcurrentTransactions,
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    Disconnected,
    FencedMemberEpoch,
    IllegalGeneration,
    InvalidProducerEpoch,
    InvalidTransactionState,
    InvalidTransactionTimeout,
    LimitExceeded,
    LogClusterError,
    NotController,
    NotCoordinator,
    NotEnoughReplicas,
    NotLeaderOrFollower,
    OutOfOrderSequenceNumber,
    PartitionNotAssigned,
    ProducerFenced,
    RequestTimedOut,
    StaleMemberEpoch,
    TransactionAborted,
    TransactionalIdNotFound,
    UnknownTopicOrPartition,
    UnstableOffsetCommit,
)
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.transactions import TransactionIdentity
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import INVALID_PRODUCER_ID_MAPPING, produce_error_code
from logcluster.protocols.kafka.transactions.offsets import TXN_OFFSET_COMMIT, TransactionalOffsetRequests
from logcluster.protocols.kafka.transactions.producers import (
    ADD_OFFSETS,
    ADD_PARTITIONS,
    END_TXN,
    INIT_PRODUCER_ID,
    OPERATION_NOT_ATTEMPTED,
    KafkaTransactionRequests,
)

ORDERS = TopicId(b"o" * 16)
SHOP = {"transactional_id": "shop", "producer_id": 7, "producer_epoch": 3}
IDENTITY = TransactionIdentity("shop", 7, 3)


class Controller:
    """Gives blocks of two ids, and refuses when it is told to."""

    def __init__(self) -> None:
        self.next_id = 1000
        self.refuses = False

    async def allocate_producer_ids(self) -> tuple[int, int]:
        if self.refuses:
            raise NotController
        self.next_id += 2
        return self.next_id - 2, 2


class Host:
    """Coordinates ids and groups; remembers what it was asked, and refuses when it is told to."""

    def __init__(self) -> None:
        self.asked: list[Any] = []
        self.refusal: LogClusterError | None = None
        self.following = ProducerKey(7, 3, 1)

    def _note(self, *asked: Any) -> None:
        self.asked.append(asked)
        if self.refusal is not None:
            raise self.refusal

    async def init(self, request: InitTransactions, *, timeout_ms: int) -> ProducerKey:
        self._note(request)
        return ProducerKey(7, 3)

    async def add(self, transaction: TransactionIdentity, *, timeout_ms: int, **participants: Any) -> int:
        self._note(transaction, participants)
        return 0

    async def end(
        self, transaction: TransactionIdentity, outcome: str, *, timeout_ms: int, continues: bool, **kind: bool
    ) -> Any:
        assert not continues
        self._note(transaction, outcome, kind)
        return self.following

    async def commit(self, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        self._note(request)
        return CommitResult(errors=(None,) * len(request.items))


class Scene:
    """A listener before a host."""

    def __init__(self) -> None:
        self.host: Any = Host()
        self.controller = Controller()
        orders = SimpleNamespace(topic_id=ORDERS, partitions={0: None, 1: None})
        image: Any = SimpleNamespace(topic_by_name={"orders": orders}.get)
        requests = KafkaTransactionRequests(
            TransactionRequests(self.host, image=lambda: image, access=Access()),
            ids=ProducerIdRequests(ProducerIds(self.controller), access=Access()),
            new_instance_id=lambda: "unique",
        )
        self.served = (
            *requests.served(),
            *TransactionalOffsetRequests(GroupRequests(self.host, access=Access())).served(),
        )

    async def ask(self, api: MessageApi, version: int, **fields: Any) -> Any:
        return await ask(api, self.served, version, **fields)


@pytest.fixture
def scene() -> Scene:
    return Scene()


# -- producers -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", range(6))
async def test_every_idempotent_producer_gets_an_id_of_its_own(scene: Scene, version: int) -> None:
    known = {"producer_id": 1000, "producer_epoch": 3} if version >= 3 else {}
    wanted = {"transactional_id": None, "transaction_timeout_ms": 1, **known}

    answers = [await scene.ask(INIT_PRODUCER_ID, version, **wanted) for _ in range(3)]

    assert [(one.error_code, one.producer_id, one.producer_epoch) for one in answers] == [
        (0, 1000, 0), (0, 1001, 0), (0, 1002, 0),
    ]  # fmt: skip


async def test_a_controller_that_gives_no_ids_is_reported_to_the_client(scene: Scene) -> None:
    scene.controller.refuses = True
    answer = await scene.ask(INIT_PRODUCER_ID, 4, transactional_id=None, transaction_timeout_ms=1)
    assert (answer.error_code, answer.producer_id) == (CoordinatorLoadInProgress.code, -1)


async def test_a_producer_is_a_new_instance_unless_it_says_which_epoch_it_had(scene: Scene) -> None:
    begun = await scene.ask(INIT_PRODUCER_ID, 2, transactional_id="shop", transaction_timeout_ms=9)
    assert (begun.error_code, begun.producer_id, begun.producer_epoch) == (0, 7, 3)
    await scene.ask(INIT_PRODUCER_ID, 3, transaction_timeout_ms=9, **SHOP)
    assert scene.host.asked == [
        (InitTransactions("shop", 9, "unique"),),
        (InitTransactions("shop", 9, "", resumes=True, latest=ProducerKey(7, 3)),),
    ]
    refused = await scene.ask(INIT_PRODUCER_ID, 2, transactional_id="shop", transaction_timeout_ms=0)
    assert refused.error_code == InvalidTransactionTimeout.code


# -- participants --------------------------------------------------------------------------------------------------


async def add(
    scene: Scene, version: int, *partitions: int, topic: str = "orders", connection: Connection | None = None
) -> list[int]:
    part = ADD_PARTITIONS.request.AddPartitionsToTxnTopic
    answer = await scene.ask(
        ADD_PARTITIONS,
        version,
        connection=connection,
        v3_and_below_transactional_id="shop",
        v3_and_below_producer_id=7,
        v3_and_below_producer_epoch=3,
        v3_and_below_topics=[part(name=topic, partitions=list(partitions))],
    )
    (result,) = answer.results_by_topic_v3_and_below
    assert result.name == topic
    assert [one.partition_index for one in result.results_by_partition] == list(partitions)
    return [one.partition_error_code for one in result.results_by_partition]


@pytest.mark.parametrize("version", range(4))
async def test_partitions_are_added_together_or_not_at_all(scene: Scene, version: int) -> None:
    assert await add(scene, version, 0, 1) == [0, 0]
    assert scene.host.asked == [(IDENTITY, {"partitions": [TopicIdPartition(ORDERS, 0), TopicIdPartition(ORDERS, 1)]})]
    assert await add(scene, version, 0, 2) == [OPERATION_NOT_ATTEMPTED, UnknownTopicOrPartition.code]
    assert await add(scene, version, 0, topic="none") == [UnknownTopicOrPartition.code]
    assert len(scene.host.asked) == 1


@pytest.mark.parametrize("version", range(5))
async def test_a_group_is_added(scene: Scene, version: int) -> None:
    assert (await scene.ask(ADD_OFFSETS, version, group_id="g", **SHOP)).error_code == 0
    assert scene.host.asked == [(IDENTITY, {"groups": ["g"]})]


async def commit_offsets(scene: Scene, version: int, **member: Any) -> int:
    topic = TXN_OFFSET_COMMIT.request.TxnOffsetCommitRequestTopic
    part = topic.TxnOffsetCommitRequestPartition(partition_index=1, committed_offset=5, committed_metadata=None)
    answer = await scene.ask(
        TXN_OFFSET_COMMIT, version, group_id="g", topics=[topic(name="orders", partitions=[part])], **SHOP, **member
    )
    code: int = answer.topics[0].partitions[0].error_code
    return code


@pytest.mark.parametrize("version", range(6))
async def test_offsets_are_held_back_for_a_transaction(scene: Scene, version: int) -> None:
    member = {"member_id": "m", "generation_id": 4, "group_instance_id": "i"} if version >= 3 else {}
    assert await commit_offsets(scene, version, **member) == 0
    ((request,),) = scene.host.asked
    assert (request.transaction, request.is_announced) == (IDENTITY, version < 5)
    assert (request.member_id, request.member_epoch, request.instance_id) == (
        ("m", 4, "i") if member else (None, -1, None)
    )
    assert [(item.topic, item.partition, item.offset, item.metadata) for item in request.items] == [
        ("orders", 1, 5, "")
    ]


async def test_a_former_member_without_an_id_is_not_taken_for_somebody_who_never_was_one(scene: Scene) -> None:
    """It would commit what others have read since."""
    await commit_offsets(scene, 3, member_id="", generation_id=4)
    ((request,),) = scene.host.asked
    assert (request.member_id, request.member_epoch) == ("", 4)


# -- ends ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", range(6))
async def test_only_newer_producers_are_told_of_another_epoch(scene: Scene, version: int) -> None:
    if version == 5:
        scene.host.following = ProducerKey(7, 4)
    answer = await scene.ask(END_TXN, version, committed=True, **SHOP)
    assert answer.error_code == 0
    assert scene.host.asked == [(IDENTITY, "commit", {"keeps_epoch": version < 5})]
    if version == 5:
        assert (answer.producer_id, answer.producer_epoch) == (7, 4)


async def test_an_older_producer_whose_epoch_is_used_up_is_stopped(scene: Scene) -> None:
    """It would go on with it, and nothing that it sends would be taken."""
    scene.host.following = ProducerKey(7, 4)
    assert (await scene.ask(END_TXN, 1, committed=False, **SHOP)).error_code == InvalidProducerEpoch.code
    assert (await scene.ask(END_TXN, 4, committed=False, **SHOP)).error_code == ProducerFenced.code


@pytest.mark.parametrize(
    ("additions", "commits", "succeeds"),
    [
        ([LimitExceeded()], False, True),
        ([LimitExceeded()], True, False),
        ([LimitExceeded(), None], False, False),
        ([LimitExceeded(), NotCoordinator()], False, False),
        ([], False, False),
    ],
)
async def test_an_abort_after_a_commit_succeeds_only_if_a_new_transaction_was_refused(
    scene, additions, commits, succeeds
):
    connection = Connection()
    for refusal in additions:
        scene.host.refusal = refusal
        await add(scene, 0, 0, connection=connection)
    scene.host.refusal = InvalidTransactionState()
    if commits:
        assert (await scene.ask(END_TXN, 1, connection=connection, committed=True, **SHOP)).error_code
    response = await scene.ask(END_TXN, 1, connection=connection, committed=False, **SHOP)
    assert response.error_code == (0 if succeeds else InvalidTransactionState.code)


async def test_a_producer_whose_id_has_expired_is_not_fenced(scene):
    with pytest.raises(TransactionAborted) as raised:
        TransactionCoordinator(TransactionSettings()).add(TransactionalId("shop"), IDENTITY, (), ["g"], (), 0, 0)
    scene.host.refusal = raised.value
    assert await add(scene, 3, 0) == [INVALID_PRODUCER_ID_MAPPING]
    assert (await scene.ask(ADD_OFFSETS, 4, group_id="g", **SHOP)).error_code == INVALID_PRODUCER_ID_MAPPING


# -- errors --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("error", "version", "code"),
    [
        (ConcurrentTransactions(), 0, ConcurrentTransactions.code),
        (NotCoordinator(), 0, NotCoordinator.code),
        (RequestTimedOut(), 0, CoordinatorNotAvailable.code),
        (InvalidTransactionState(), 0, InvalidTransactionState.code),
        (TransactionalIdNotFound(), 0, INVALID_PRODUCER_ID_MAPPING),
        (ProducerFenced(), 1, InvalidProducerEpoch.code),
        (ProducerFenced(), 2, ProducerFenced.code),
        (TransactionAborted(), 1, InvalidProducerEpoch.code),
        (TransactionAborted(), 4, ProducerFenced.code),
        (TransactionAborted(), 5, TransactionAborted.code),
    ],
)
async def test_clients_are_told_what_they_know(scene: Scene, error: LogClusterError, version: int, code: int) -> None:
    scene.host.refusal = error
    assert (await scene.ask(END_TXN, version, committed=True, **SHOP)).error_code == code
    if version < 4:
        assert await add(scene, version, 0) == [code]


@pytest.mark.parametrize(
    ("error", "version", "code"),
    [
        (UnstableOffsetCommit(), 3, CoordinatorLoadInProgress.code),
        (PartitionNotAssigned(), 5, IllegalGeneration.code),
        (StaleMemberEpoch(), 3, IllegalGeneration.code),
        (FencedMemberEpoch(), 4, IllegalGeneration.code),
        (InvalidTransactionState(), 4, TransactionAborted.code),
        (ProducerFenced(), 3, InvalidProducerEpoch.code),
        (TransactionAborted(), 3, InvalidProducerEpoch.code),
        (TransactionAborted(), 4, TransactionAborted.code),
    ],
)
async def test_who_commits_offsets_is_told_what_it_knows(
    scene: Scene, error: LogClusterError, version: int, code: int
) -> None:
    scene.host.refusal = error
    assert await commit_offsets(scene, version) == code


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (CoordinatorNotAvailable(), NotEnoughReplicas.code),
        (Disconnected(), NotLeaderOrFollower.code),
        (ProducerFenced(), InvalidProducerEpoch.code),
        (TransactionAborted(), InvalidProducerEpoch.code),
        (OutOfOrderSequenceNumber(), 45),
        (ConcurrentTransactions(), NotEnoughReplicas.code),
        (CoordinatorLoadInProgress(), NotEnoughReplicas.code),
        (NotCoordinator(), NotEnoughReplicas.code),
    ],
)
def test_who_writes_is_told_what_it_knows(error: LogClusterError, code: int) -> None:
    """Clients give a batch up on any other number that means: try again."""
    assert produce_error_code(error) == code
