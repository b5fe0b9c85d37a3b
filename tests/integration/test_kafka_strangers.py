"""A cluster with users gives strangers nothing, whatever they ask of the listener for Kafka's clients.

Each request that is served is sent in each of its versions, filled with what is there; a new one is found by itself.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from scramp import ScramClient
from support.kafka.kafka_wire import Client, frame

from logcluster.component_list import COMPONENTS
from logcluster.config import load
from logcluster.core.controller.requests import CreateTopics, NewTopic
from logcluster.core.controller.rights_requests import CreateUser
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.core.rights import scram
from logcluster.node.node import Node
from logcluster.protocols.kafka.codec.messages import MessageApi, to_uuid
from logcluster.protocols.kafka.component import Kafka
from logcluster.testing.devcluster.layout import free_ports

TOPIC, GROUP, TRANSACTION = "orders", "shop", "pay"
TOPIC_REFUSED, GROUP_REFUSED, CLUSTER_REFUSED, TRANSACTION_REFUSED = 29, 30, 31, 53
LOADING = 14
"""Of a coordinator that is not ready to answer, and gives nothing either."""
FOR_EVERYBODY = {"ApiVersions", "SaslHandshake", "SaslAuthenticate"}
REFUSALS = {
    TOPIC_REFUSED: {
        "AlterConfigs", "CreatePartitions", "CreateTopics", "DeleteRecords", "DeleteTopics", "DescribeConfigs",
        "DescribeProducers", "DescribeTopicPartitions", "Fetch", "IncrementalAlterConfigs", "ListOffsets", "Metadata",
        "OffsetForLeaderEpoch", "Produce",
    },
    GROUP_REFUSED: {
        "ConsumerGroupDescribe", "ConsumerGroupHeartbeat", "DeleteGroups", "DescribeGroups",
        "DescribeShareGroupOffsets", "FindCoordinator", "Heartbeat", "JoinGroup", "LeaveGroup", "OffsetCommit",
        "OffsetDelete", "OffsetFetch", "ShareAcknowledge", "ShareFetch", "ShareGroupDescribe", "ShareGroupHeartbeat",
        "SyncGroup", "TxnOffsetCommit", "AlterShareGroupOffsets", "DeleteShareGroupOffsets",
    },
    TRANSACTION_REFUSED: {
        "AddOffsetsToTxn", "AddPartitionsToTxn", "DescribeTransactions", "EndTxn", "InitProducerId",
    },
    CLUSTER_REFUSED: {
        "AlterClientQuotas", "AlterUserScramCredentials", "CreateAcls", "DeleteAcls", "DescribeAcls",
        "DescribeClientQuotas", "DescribeCluster", "DescribeLogDirs", "DescribeQuorum", "DescribeUserScramCredentials",
        "ElectLeaders", "ListConfigResources", "ListGroups", "ListPartitionReassignments", "ListTransactions",
        "AlterPartitionReassignments", "AlterReplicaLogDirs", "UnregisterBroker",
    },
}  # fmt: skip
"""What those who have no right are told."""
EXPECTED = {name: code for code, names in REFUSALS.items() for name in names}
OPEN_TO_USERS = {"DescribeCluster": 0, "ListGroups": 0, "ListTransactions": 0}
"""Who is somebody may see the brokers, and of everything else a list without what it may not see."""
SILENT = {("DescribeLogDirs", 1), ("DescribeLogDirs", 2)}
"""Versions that have no place for an error; the answer is empty, as Kafka's."""
BATCH = bytes(8) + (100 - 12).to_bytes(4, "big") + bytes(4) + b"\x02" + bytes(83)
"""Looks like records from afar."""
VALUES = {
    "key": GROUP,
    "coordinator_keys": GROUP,
    "group_ids": GROUP,
    "groups": GROUP,
    "groups_names": GROUP,
    "resource_type": 2,
    "resource_types": 2,
    "election_type": 0,
    "num_partitions": 1,
    "replication_factor": 1,
    "acks": 1,
    "endpoint_type": 1,
    "response_partition_limit": 10,
    "transaction_timeout_ms": 10_000,
    "session_timeout_ms": 10_000,
    "mechanism": 1,
    "iterations": 4096,
    "operation": 3,
    "permission_type": 3,
    "resource_pattern_type": 3,
    "pattern_type_filter": 1,
    "resource_type_filter": 1,
    "principal": "User:eve",
    "principal_filter": "User:root",
    "host": "*",
    "host_filter": "*",
    "entity_type": "user",
    "match_type": 0,
    "timestamp": -1,
    "session_epoch": -1,
    "group_instance_id": None,
    "cursor": None,
    "member_id": "member",
    "state_filters": "Ongoing",
    "states_filter": "Empty",
    "types_filter": "classic",
    "assignments": None,
}


class Filled:
    """Makes a request of everything that it can have."""

    def __init__(self, topic_id: UUID) -> None:
        self.topic_id = topic_id

    def __call__(self, kind: Any, version: int) -> Any:
        fields = {
            name: self._value(kind, name, field, version)
            for name, field in kind.fields.items()
            if version in field.versions and name not in ("replica_state", "assignments")
        }
        if "topic_id" in fields and "name" in fields and kind.__name__ == "DeleteTopicState":
            del fields["topic_id"]
        return kind(**fields)

    def _value(self, kind: Any, name: str, field: Any, version: int) -> Any:
        if field.is_array and field.data_class:
            return [self(field.data_class, version)]
        value = VALUES[name] if name in VALUES else self._by_type(name, field.kind)
        return value if value is None or not field.is_array else [value]

    def _by_type(self, name: str, type_name: str) -> Any:
        if type_name == "uuid":
            return self.topic_id
        if type_name in ("bytes", "records"):
            return BATCH
        if type_name == "bool":
            return False
        if type_name == "string":
            if "transactional_id" in name:
                return TRANSACTION
            return GROUP if "group" in name else TOPIC if "topic" in name or name.endswith("name") else ""
        return 0.0 if type_name == "float64" else 0


def codes_in(answer: Any) -> Iterator[int]:
    """Every error that an answer tells, in any of its parts."""
    for name in answer.fields:
        value = getattr(answer, name)
        if name.endswith("error_code"):
            yield value
        for part in value if isinstance(value, list) else [value]:
            if isinstance(getattr(part, "fields", None), dict):
                yield from codes_in(part)


def is_there(broker: BrokerRegistration | None) -> bool:
    return broker is not None and not broker.is_fenced


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    """One broker with a topic, a super user, and `eve`, who may do nothing."""
    (ports,) = free_ports(1, random.Random())
    secret = tmp_path / "secret"
    secret.write_text("s" * 40)
    secret.chmod(0o600)
    settings = {
        "cluster.id": "users",
        "node.id": 0,
        "data.dir": str(tmp_path / "data"),
        "listeners.grpc_port": ports.grpc,
        "listeners.lane_port": ports.lane,
        "listeners.http_port": ports.http,
        "listeners.kafka_port": ports.kafka,
        "quorum.voters": f"['0@127.0.0.1:{ports.lane}']",
        "security.secret_file": str(secret),
    }
    async with Node(load(None, [f"{key}={value}" for key, value in settings.items()]), COMPONENTS) as running:
        assert running.controller is not None
        assert await running.loader.wait_until(lambda image: is_there(image.brokers.get(0)), timeout_ms=30_000)
        await running.controller.submit(CreateTopics(topics=(NewTopic(name=TOPIC, partitions=1),)))
        for name in ("root", "eve"):
            verifier = scram.verifier_of(name, "SCRAM-SHA-256", salt=b"s" * 16, iterations=4096)
            await running.controller.submit(CreateUser(name=name, verifiers=(verifier,)))
        assert await running.loader.wait_until(lambda image: "eve" in image.rights.users, timeout_ms=30_000)
        yield running


class Asking:
    """One connection of a client."""

    def __init__(self, client: Client, fill: Filled) -> None:
        self.client = client
        self.fill = fill

    async def ask(self, name: str, version: int, **fields: Any) -> Any:
        api = MessageApi(name, (version, version))
        message = api.request(**fields) if fields else self.fill(api.request, version)
        is_flexible = version >= api.api.flexible_from
        body = bytes(message.encode(version=version))
        self.client.send(frame(api.api.key, version, 1, b"\x00" * is_flexible + body))
        _, content = await self.client.answer()
        return api.response.decode(content[is_flexible:], version=version)

    async def sign_in(self, name: str, password: str) -> None:
        """By SCRAM."""
        exchange = ScramClient(["SCRAM-SHA-256"], name, password)
        assert (await self.ask("SaslHandshake", 1, mechanism="SCRAM-SHA-256")).error_code == 0
        first = await self.ask("SaslAuthenticate", 2, auth_bytes=exchange.get_client_first().encode())
        exchange.set_server_first(first.auth_bytes.decode())
        last = await self.ask("SaslAuthenticate", 2, auth_bytes=exchange.get_client_final().encode())
        assert last.error_code == 0, last.error_message
        exchange.set_server_final(last.auth_bytes.decode())


async def connected(node: Node, user: str) -> Asking:
    """A client that says who it is, if it has a name; that is its password, too."""
    topic = node.loader.image.topic_by_name(TOPIC)
    assert topic is not None
    port = node.config.listeners.kafka_port
    asking = Asking(Client(*await asyncio.open_connection("127.0.0.1", port)), Filled(to_uuid(topic.topic_id)))
    if user:
        await asking.sign_in(user, user)
    return asking


@pytest.mark.timeout(120)
@pytest.mark.parametrize("user", ["", "eve"])
async def test_who_has_no_right_is_told_so_and_gets_nothing(node: Node, user: str) -> None:
    before = node.loader.image
    asking = await connected(node, user)
    expected = {**EXPECTED, **(OPEN_TO_USERS if user else {})}
    wrong: dict[str, Any] = {}
    for served in node.components.require(Kafka).listener.served.values():
        api = served.api
        if api.name in FOR_EVERYBODY:
            continue
        for version in range(max(api.version_min, api.served_from), api.version_max + 1):
            try:
                found = set(codes_in(await asking.ask(api.name, version))) - {0, LOADING}
            except asyncio.IncompleteReadError:
                wrong[f"{api.name} {version}"] = "the connection ended"
                asking = await connected(node, user)
                continue
            if found != {0 if (api.name, version) in SILENT else expected.get(api.name)} - {0}:
                wrong[f"{api.name} {version}"] = found
    asking.client.writer.transport.abort()
    assert wrong == {}
    assert node.loader.image.rights == before.rights and node.loader.image.topics == before.topics
