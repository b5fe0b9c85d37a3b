"""FindCoordinator as clients of every age ask it."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest
from kafka_messages import ask

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.groups import GroupRequests
from logcluster.broker.requests.queues import QueueRequests
from logcluster.broker.requests.transactions import TransactionRequests
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    CoordinatorNotAvailable,
    InvalidGroupId,
    InvalidRequest,
    LogClusterError,
    ShuttingDown,
    UnsupportedVersion,
)
from logcluster.model.ids import TopicId
from logcluster.model.limits import GROUPS_PER_REQUEST_MAX
from logcluster.model.queues import QueuePartitionKey
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.coordinators import FIND_COORDINATOR, GROUP, SHARE, TRANSACTION, CoordinatorRequests

TOPIC_ID = TopicId(b"\xff" * 16)
SHARE_KEY = "a:b:" + base64.urlsafe_b64encode(TOPIC_ID).decode().rstrip("=") + ":3"


def broker(broker_id: int, *, kafka_port: int) -> BrokerRegistration:
    return BrokerRegistration(
        broker_id=broker_id,
        broker_epoch=1,
        incarnation_id=b"",
        directory_id=b"",
        host=f"broker-{broker_id}",
        grpc_port=1,
        lane_port=2,
        http_port=3,
        rack="",
        is_fenced=False,
        in_controlled_shutdown=False,
        is_draining=False,
        kafka_port=kafka_port,
    )


class Coordinators:
    """Coordinators of one kind: says broker 1 for each name, or what `answers` has."""

    def __init__(self) -> None:
        self.asked: list[Any] = []
        self.answers: dict[Any, int | LogClusterError] = {}
        self.error: LogClusterError | None = None

    async def locate(self, names: Sequence[Any]) -> list[CoordinatorAddress | LogClusterError]:
        self.asked.append(list(names))
        if self.error is not None:
            raise self.error
        return [self._place(self.answers.get(name, 1)) for name in names]

    def _place(self, answer: int | LogClusterError) -> CoordinatorAddress | LogClusterError:
        if isinstance(answer, LogClusterError):
            return answer
        return CoordinatorAddress(
            broker_id=answer, host="lane", grpc_port=1, lane_port=2, topic="t", partition=0, leader_epoch=1
        )


class NoSecrets(Access):
    """Lets nobody see what is called secret."""

    def check(self, caller: Caller, operation: Operation, name: str = "") -> None:
        if name == "secret":
            raise ClusterAuthorizationFailed(operation.name)


class World:
    def __init__(self) -> None:
        self.groups, self.transactions, self.queues = Coordinators(), Coordinators(), Coordinators()
        image = replace(EMPTY, brokers={1: broker(1, kafka_port=9092), 2: broker(2, kafka_port=0)})
        host: Any = self.groups
        transactions: Any = self.transactions
        unused: Any = None
        self.served = CoordinatorRequests(
            KafkaBrokers(lambda: image, broker_id=1),
            groups=GroupRequests(host, access=NoSecrets()),
            transactions=TransactionRequests(transactions, image=unused, access=NoSecrets()),
            queues=QueueRequests(
                unused,
                kept=unused,
                locate_states=self.queues.locate,
                unpacker=unused,
                access=NoSecrets(),
                quotas=unused,
            ),
        ).served()

    async def one(self, version: int, **fields: Any) -> Any:
        return await ask(FIND_COORDINATOR, self.served, version, **fields)

    async def many(self, version: int, *keys: str, key_type: int = GROUP) -> list[tuple[str, int, str, int, int]]:
        answer = await ask(FIND_COORDINATOR, self.served, version, key_type=key_type, coordinator_keys=list(keys))
        return [(one.key, one.node_id, one.host, one.port, one.error_code) for one in answer.coordinators]


@pytest.mark.parametrize("version", range(4))
async def test_an_old_client_finds_the_coordinator_of_one_group_where_it_can_reach_it(version: int) -> None:
    answer = await World().one(version, key="orders")
    assert (answer.error_code, answer.node_id, answer.host, answer.port) == (0, 1, "broker-1", 9092)
    assert not answer.error_message


@pytest.mark.parametrize("version", range(1, 4))
async def test_transactional_ids_are_asked_for_with_their_own_coordinators(version: int) -> None:
    world = World()
    world.transactions.answers["pay"] = InvalidRequest("odd id")
    answer = await world.one(version, key="pay", key_type=TRANSACTION)
    assert (answer.error_code, answer.error_message, answer.node_id) == (InvalidRequest.code, "odd id", -1)
    assert world.groups.asked == []


@pytest.mark.parametrize("version", range(4, 7))
async def test_many_groups_are_found_at_once_and_errors_are_per_group(version: int) -> None:
    world = World()
    world.groups.answers = {"bad": InvalidGroupId("bad name"), "unreachable": 2}
    assert await world.many(version, "a", "bad", "secret", "unreachable", "a") == [
        ("a", 1, "broker-1", 9092, 0),
        ("bad", -1, "", -1, InvalidGroupId.code),
        ("secret", -1, "", -1, ClusterAuthorizationFailed.code),
        ("unreachable", -1, "", -1, CoordinatorNotAvailable.code),
        ("a", 1, "broker-1", 9092, 0),
    ]
    assert "secret" not in world.groups.asked[0]


async def test_the_state_of_a_share_group_is_asked_for_by_partition() -> None:
    world = World()
    assert [code for *_, code in await world.many(6, SHARE_KEY, key_type=SHARE)] == [0]
    assert world.queues.asked == [[QueuePartitionKey("a:b", TOPIC_ID, 3)]]
    for key in ("a:b:3", "a:b", "a:AAAA:3", SHARE_KEY + "x", SHARE_KEY[3:]):
        assert [code for *_, code in await world.many(6, key, key_type=SHARE)] == [InvalidRequest.code]


async def test_when_nobody_can_be_found_every_key_says_why() -> None:
    world = World()
    world.groups.error = CoordinatorNotAvailable("no topic")
    world.transactions.error = UnsupportedVersion("old nodes")
    assert [code for *_, code in await world.many(4, "a", "b")] == [CoordinatorNotAvailable.code] * 2
    assert [code for *_, code in await world.many(4, "a", key_type=TRANSACTION)] == [UnsupportedVersion.code]
    assert (await world.one(0, key="a")).error_code == CoordinatorNotAvailable.code
    world.groups.error = ShuttingDown()  # clients would take the number that others get for final
    assert (await world.one(1, key="a")).error_code == CoordinatorNotAvailable.code


async def test_unknown_kinds_and_endless_lists_are_refused_before_anybody_is_asked() -> None:
    world = World()
    assert [code for *_, code in await world.many(4, "a", key_type=9)] == [InvalidRequest.code]
    too_many = await world.many(4, *["a"] * (GROUPS_PER_REQUEST_MAX + 1))
    assert {code for *_, code in too_many} == {InvalidRequest.code}
    assert world.groups.asked == []
