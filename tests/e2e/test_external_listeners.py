"""Real clients use a cluster through forwarded ports, and are never given an internal address."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient, ConfigResource
from e2e_support import Raw, run_cli
from kafka.protocol.consumer import FetchRequest
from kafka.protocol.metadata import FindCoordinatorRequest, MetadataRequest
from kafka.protocol.producer import ProduceRequest
from kafka.record.default_records import DefaultRecordBatchBuilder
from support.cluster.certificate_files import Files
from support.cluster.nat import BROKERS, EXTERNAL_HOST, HOST, NatCluster, nat_cluster
from support.cluster.one_address import work_through

import logcluster
from logcluster.client.client import Client
from logcluster.model.errors import AuthenticationFailed, BrokerNotAvailable, ClusterAuthorizationFailed
from logcluster.protocols.kafka.codec.messages import to_uuid
from logcluster.wire.gen.logcluster.v1 import groups_pb2, schedules_pb2, transactions_pb2
from logcluster.wire.gen.logcluster.v1.groups_pb2_grpc import GroupServiceStub
from logcluster.wire.gen.logcluster.v1.schedules_pb2_grpc import ScheduleServiceStub
from logcluster.wire.gen.logcluster.v1.transactions_pb2_grpc import TransactionServiceStub
from logcluster_sim.workload.kafka.connection import KafkaConnection

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

PASSWORD = "a long enough password"
OPEN = {"external": {"allow_anonymous": True}}


async def until(is_done: Callable[[], Awaitable[object]]) -> None:
    async with asyncio.timeout(60):
        while not await is_done():
            await asyncio.sleep(0.05)


async def wait_exposed(cluster: NatCluster, exposed: set[int], **options: Any) -> None:
    """Wait until every broker knows exactly these brokers' external addresses, and that all three are active."""
    for plan in cluster.processes.members:

        async def knows(address: str = plan.grpc_endpoint) -> bool:
            async with logcluster.connect(address, **options) as client:
                brokers = [broker for broker in await client.admin.list_brokers() if broker.is_active]
            return len(brokers) == 3 and {broker.broker_id for broker in brokers if broker.external} == exposed

        await until(knows)


async def write(client: Client, value: bytes) -> None:
    async with client.producer() as producer:
        for partition in range(3):
            await producer.send("orders", value, partition=partition)


async def read(client: Client, group: str, count: int) -> list[bytes | None]:
    async with client.consumer("orders", group=group, start="earliest") as consumer:
        records = aiter(consumer)
        return sorted([(await anext(records)).value for _ in range(count)])


async def ask_kafka(port: int, request: Any, version: int) -> Any:
    loop = asyncio.get_running_loop()
    _, connection = await loop.create_connection(lambda: KafkaConnection("test", pytest.fail), HOST, port)
    try:
        return await connection.ask(request, version)
    finally:
        connection.close()


def use_confluent(settings: dict[str, str]) -> tuple[dict[int, tuple[str, int]], dict[int, tuple[str, int]], str]:
    """Write in a transaction and read in a group. Returns the brokers of two APIs, and what broker 0 advertises."""
    producer = confluent_kafka.Producer({**settings, "transactional.id": "outside"})
    producer.init_transactions(60)
    producer.begin_transaction()
    for partition in range(3):
        producer.produce("orders", b"confluent", partition=partition)
    producer.commit_transaction(60)
    consumer = confluent_kafka.Consumer({**settings, "group.id": "confluent", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    seen = 0
    while seen < 3:
        message = consumer.poll(60)
        assert message is not None
        seen += message.value() == b"confluent"
    consumer.close()
    admin = AdminClient(settings)
    listed = {one.id: (one.host, one.port) for one in admin.list_topics(timeout=60).brokers.values()}
    described = {one.id: (one.host, one.port) for one in admin.describe_cluster().result(60).nodes}
    (config,) = admin.describe_configs([ConfigResource("broker", "0")]).values()
    return listed, described, config.result(60)["advertised.listeners"].value


def kcat(settings: dict[str, str], *arguments: str, text: str = "") -> subprocess.CompletedProcess[str]:
    command = ["kcat", *(f"-X{key}={value}" for key, value in settings.items()), *arguments]
    return subprocess.run(command, input=text, capture_output=True, text=True, check=False, timeout=60)


def secured(directory: Path) -> tuple[Files, dict[str, dict[str, object]]]:
    files = Files(directory / "tls")
    cert_file, key_file = files.issue("node", HOST, EXTERNAL_HOST)
    return files, {"tls": {"cert_file": str(cert_file), "key_file": str(key_file), "ca_file": str(files.ca_file)}}


def kafka_login(bootstrap: str, files: Files) -> dict[str, str]:
    return {
        "bootstrap.servers": bootstrap,
        "broker.address.family": "v4",
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(files.ca_file),
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": "admin",
        "sasl.password": PASSWORD,
    }


async def test_outside_clients_work_with_users_and_tls_and_replication_does_not_need_them(tmp_path: Path) -> None:
    files, settings = secured(tmp_path)
    login = {"tls": files.tls(), "user": "admin", "password": PASSWORD}
    async with nat_cluster(tmp_path, settings) as cluster:
        await wait_exposed(cluster, {0, 1, 2}, tls=files.tls())
        for transport in ("lane", "grpc"):
            with pytest.raises(ClusterAuthorizationFailed, match=r"external\.allow_anonymous"):
                async with logcluster.connect(cluster.bootstrap, tls=files.tls(), transport=transport):
                    pass
        with pytest.raises(AuthenticationFailed) as refused:
            async with logcluster.connect(cluster.bootstrap, **login):
                pass
        assert "internal port" in refused.value.hint
        async with logcluster.connect(cluster.internal, tls=files.tls()) as inside:
            await inside.admin.create_topic("orders", partitions=3, replication_factor=3)
            await inside.admin.create_user("admin", password=PASSWORD)
        as_node = {"tls": files.tls(), "user": "__node", "password_file": cluster.secret_file}
        await wait_exposed(cluster, {0, 1, 2}, **as_node)

        expected = {broker: (EXTERNAL_HOST, cluster.advertised[broker]["kafka"]) for broker in BROKERS}
        found = await asyncio.to_thread(use_confluent, kafka_login(cluster.kafka_bootstrap, files))
        assert found == (expected, expected, f"SSL://{EXTERNAL_HOST}:{expected[0][1]}")
        async with logcluster.connect(cluster.bootstrap, transport="grpc", **login) as outside:
            await write(outside, b"grpc")
            assert {broker.host for broker in await outside.admin.list_brokers()} == {EXTERNAL_HOST}
        async with logcluster.connect(cluster.bootstrap, **login) as outside:
            await write(outside, b"lane")
            await cluster.processes.kill(0)
            await write(outside, b"new leader")
            assert await read(outside, "python", 12) == sorted([b"confluent", b"grpc", b"lane", b"new leader"] * 3)
            assert {broker.host for broker in await outside.admin.list_brokers()} == {EXTERNAL_HOST}
        assert all(forwarder.connections_total for forwarder in cluster.forwarders)

        await cluster.cut_off_outside()
        cluster.spawn(0)
        async with logcluster.connect(cluster.internal, **login) as inside:

            async def is_replicated() -> bool:
                topic = await inside.admin.describe_topic("orders")
                return all(len(partition.in_sync_replicas) == 3 for partition in topic.partitions)

            await cluster.processes.wait_ready(timeout_ms=120_000)
            await until(is_replicated)
            await write(inside, b"inside")
            assert {broker.host for broker in await inside.admin.list_brokers()} == {HOST}


async def test_every_response_names_the_address_of_the_callers_side_or_none(tmp_path: Path) -> None:
    async with nat_cluster(tmp_path, OPEN) as cluster, logcluster.connect(cluster.internal) as inside:
        await inside.admin.create_topic("orders", assignments=[[0], [1], [2]])
        await write(inside, b"first")
        await wait_exposed(cluster, {0, 1, 2})
        topic_id = (await inside.admin.describe_topic("orders")).topic_id
        plans = cluster.processes.members
        outer = [(EXTERNAL_HOST, ports["grpc"], ports["lane"], ports["kafka"]) for ports in cluster.advertised]
        inner = [(HOST, plan.ports.grpc, plan.ports.lane, plan.ports.kafka) for plan in plans]
        for side in (outer, inner):
            for found in await native_coordinators(f"{HOST}:{side[0][1]}"):
                assert (found.host, found.grpc_port, found.lane_port) == side[found.broker_id][:3]
            for broker_id, host, port in await kafka_endpoints(side[0][3], topic_id):
                assert (host, port) == (side[broker_id][0], side[broker_id][3])

        await cluster.restart(2, is_exposed=False)
        await write(inside, b"second")
        await wait_exposed(cluster, {0, 1})
        everything = {"topics": [MetadataRequest.MetadataRequestTopic(name="orders")]}
        for side, leader, error_code in ((inner, 2, 0), (outer, -1, 72), (inner, 2, 0)):
            metadata = await ask_kafka(side[0][3], MetadataRequest(**everything), 9)
            last = metadata.topics[0].partitions[2]
            assert (last.leader_id, last.error_code, len(metadata.brokers)) == (leader, error_code, 2 + (leader == 2))
        async with logcluster.connect(f"{HOST}:{outer[0][1]}") as outside:
            assert [broker.host for broker in await outside.admin.list_brokers()] == [EXTERNAL_HOST, EXTERNAL_HOST, ""]
            with pytest.raises(BrokerNotAvailable, match="broker 2 has no external address"):
                await outside.admin.node_status(2)


async def native_coordinators(address: str) -> list[Any]:
    raw = Raw(address)
    channel = raw.channel(address)
    partition = schedules_pb2.SchedulePartition(topic="orders", partition=0)
    calls = (
        (GroupServiceStub(channel).FindCoordinators, groups_pb2.FindCoordinatorsRequest(groups=["g"])),
        (
            TransactionServiceStub(channel).FindTransactionCoordinators,
            transactions_pb2.FindTransactionCoordinatorsRequest(transactional_ids=["t"]),
        ),
        (
            ScheduleServiceStub(channel).FindScheduleCoordinators,
            schedules_pb2.FindScheduleCoordinatorsRequest(partitions=[partition]),
        ),
    )
    found = []
    for method, request in calls:
        while (place := (await method(request, timeout=60)).coordinators[0]).HasField("error"):
            await asyncio.sleep(0.05)  # the internal topic is being created
        found.append(place)
    await raw.close()
    return found


async def kafka_endpoints(port: int, topic_id: bytes) -> list[tuple[int, str, int]]:
    """What broker 0 names as a coordinator, and as the leader of a partition that it does not lead."""
    data = ProduceRequest.TopicProduceData
    batch = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 1_000)
    batch.append(0, None, None, b"misdirected", [])
    topic = data(name="orders", partition_data=[data.PartitionProduceData(index=1, records=bytes(batch.build()))])
    produced = await ask_kafka(port, ProduceRequest(acks=1, timeout_ms=10_000, topic_data=[topic]), 10)
    wanted = FetchRequest.FetchTopic
    part = wanted.FetchPartition(partition=1, fetch_offset=0, partition_max_bytes=1_000)
    topics = [wanted(topic_id=to_uuid(topic_id), partitions=[part])]
    fetched = await ask_kafka(port, FetchRequest(max_wait_ms=0, min_bytes=0, topics=topics), 16)
    coordinator = await ask_kafka(port, FindCoordinatorRequest(key="g", key_type=0), 3)
    named = (coordinator, produced.node_endpoints[0], fetched.node_endpoints[0])
    return [(one.node_id, one.host, one.port) for one in named]


@pytest.mark.skipif(shutil.which("kcat") is None, reason="THE CLIENT kcat IS NOT TESTED: it is not installed")
async def test_kcat_and_the_command_line_work_from_outside(tmp_path: Path) -> None:
    files, settings = secured(tmp_path)
    (tmp_path / "password").write_text(PASSWORD)
    async with nat_cluster(tmp_path, settings) as cluster:
        await wait_exposed(cluster, {0, 1, 2}, tls=files.tls())
        login = kafka_login(cluster.kafka_bootstrap, files)
        anonymous = {key: value for key, value in login.items() if "sasl" not in key} | {"security.protocol": "SSL"}
        assert (await asyncio.to_thread(kcat, anonymous, "-L", "-m", "2")).returncode
        assert any("external.allow_anonymous" in plan.log_path.read_text() for plan in cluster.processes.members)

        async def cli(*arguments: str, user: str = "admin") -> subprocess.CompletedProcess[str]:
            password_file = cluster.secret_file if user == "__node" else str(tmp_path / "password")
            options = ("--tls-ca", str(files.ca_file), "--user", user, "--password-file", password_file)
            return await asyncio.to_thread(run_cli, *options, *arguments, bootstrap=cluster.bootstrap)

        new_user = ("user", "create", "admin", "--new-password-file", str(tmp_path / "password"), "--yes")
        assert (await cli(*new_user, user="__node")).returncode == 0
        assert (await cli("topic", "create", "orders", "-p", "3")).returncode == 0
        await asyncio.to_thread(kcat, login, "-P", "-t", "orders", text="hello\n")
        assert (await asyncio.to_thread(kcat, login, "-C", "-t", "orders", "-e", "-q")).stdout == "hello\n"

        rows = json.loads((await cli("broker", "ls", "-o", "json")).stdout)
        assert [row["external"] for row in rows] == [f"{EXTERNAL_HOST}:{one['grpc']}" for one in cluster.advertised]
        assert "the HTTP port has no external address" in (await cli("top", "--once")).stdout
        doctor = await cli("doctor")
        assert doctor.returncode == 0, doctor.stdout
        await cluster.restart(2, is_exposed=False)
        cluster.bootstrap = f"{EXTERNAL_HOST}:{cluster.advertised[0]['grpc']}"
        doctor = await cli("doctor")
        assert doctor.returncode and "set `external.host` on broker 2" in doctor.stdout


async def test_messaging_needs_no_external_address_for_each_broker(tmp_path: Path) -> None:
    settings = {"external": {"open_without_host": True, "allow_anonymous": True}}
    async with nat_cluster(tmp_path, settings, host="") as cluster:
        await wait_exposed(cluster, set())
        async with logcluster.connect(cluster.internal) as client:
            await client.admin.create_topic("orders", partitions=3)
        assert await work_through(cluster.bootstrap, "orders", 3) == [0, 1, 2]
