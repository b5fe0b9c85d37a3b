"""Crashes, isolation and cleanup of a cluster in the test's process."""

from __future__ import annotations

import asyncio
import errno
import gc
import logging
import os
import signal
import socket
import subprocess
import sys
import threading
import urllib.request
import warnings
import weakref
from dataclasses import dataclass
from random import Random
from typing import Annotated

import psutil
import pytest

import logcluster
from logcluster.broker.coordinators.schedules.dispatcher import ScheduleDispatcher
from logcluster.broker.requests.admin import AdminRequests
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.rpc.lane.network import LaneProtocol
from logcluster.testing import BrokerFailed, InProcessCluster
from logcluster.testing.devcluster.layout import free_ports
from logcluster.testing.network import BrokerNetwork, ReservedPorts


def values(cluster) -> list[bytes]:
    return [record.value for record in cluster.records("jobs")]


def test_an_open_producer_survives_the_crash_of_each_leader(cluster, client) -> None:
    with client.producer() as producer:
        for number in range(3):
            producer.send("jobs", b"%d" % number, partition=0)
            leader_id = cluster.leader_of("jobs")
            assert cluster.kill_leader("jobs") == leader_id != cluster.leader_of("jobs")
            producer.send("jobs", b"-", partition=0)
            cluster.restart(leader_id)
            assert len(client.admin.describe_topic("jobs").partitions[0].in_sync_replicas) == 3

    assert values(cluster) == [b"0", b"-", b"1", b"-", b"2", b"-"]
    assert "controlled_shutdown" not in cluster.logs()


def test_data_survives_the_crash_of_all_brokers(cluster, client) -> None:
    with client.producer() as producer:
        producer.send("jobs", b"x")
    for broker_id in cluster.broker_ids:
        cluster.kill(broker_id)
    with pytest.raises(logcluster.BrokerNotAvailable, match="fewer than two"):
        cluster.records("jobs")

    for broker_id in cluster.broker_ids:
        cluster.restart(broker_id)

    assert values(cluster) == [b"x"]


def test_kills_that_cannot_work_are_refused(cluster) -> None:
    cluster.create_topic("single", replication_factor=1)
    with pytest.raises(logcluster.InvalidRequest, match="no other in-sync replica"):
        cluster.kill_leader("single")
    with pytest.raises(logcluster.UnknownTopicOrPartition, match="no partition 3"):
        cluster.kill_leader("jobs", 3)
    with pytest.raises(logcluster.InvalidRequest, match="no broker -1"):
        cluster.kill(-1)
    with pytest.raises(logcluster.InvalidRequest, match="is running"):
        cluster.restart(0)
    with pytest.raises(logcluster.InvalidRequest, match="already running"), InProcessCluster():
        pass

    cluster.kill(cluster.leader_of("single"))

    with pytest.raises(logcluster.InvalidRequest, match="already killed"):
        cluster.kill_leader("jobs")
    with pytest.raises(logcluster.LeaderNotAvailable):
        cluster.records("single")
    assert values(cluster) == []


def test_a_killed_broker_refuses_connections_and_keeps_its_ports(cluster) -> None:
    cluster.kill(0)
    port = int(cluster.bootstrap.split(",")[0].rpartition(":")[2]) + 1

    with socket.socket() as probe:
        assert probe.connect_ex(("127.0.0.1", port)) == errno.ECONNREFUSED
    with socket.socket() as probe, pytest.raises(OSError, match="in use"):
        probe.bind(("127.0.0.1", port))


def test_ports_that_were_chosen_for_a_starting_process_are_left_alone() -> None:
    (chosen,) = free_ports(1, Random(2))
    reserved = ReservedPorts(Random(2))
    reserved.close()

    assert reserved.ports != chosen


def test_clusters_that_draw_the_same_ports_do_not_share_them() -> None:
    first, second = ReservedPorts(Random(1)), ReservedPorts(Random(1))
    first.close()
    second.close()

    assert first.ports != second.ports


@pytest.mark.parametrize(
    "commands", [[], pytest.param([["produce", "jobs"], ["profile", "ls"]], marks=pytest.mark.long)]
)
def test_the_settings_of_the_developer_are_hidden_and_restored(monkeypatch, tmp_path, commands) -> None:
    profiles = tmp_path / "logcluster" / "profiles.toml"
    profiles.parent.mkdir()
    profiles.write_text("not TOML, so that reading it fails")
    monkeypatch.delenv("LOGCLUSTER_PROFILES_FILE", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("BOOTSTRAP", "USER", "PROFILE", "REGISTRY_URL", "DEV_DIR"):
        monkeypatch.setenv(f"LOGCLUSTER_{name}", "production")
    before = dict(os.environ)

    with InProcessCluster() as cluster:
        cluster.create_topic("jobs")
        assert "production" not in os.environ.values()
        with logcluster.sync.connect() as client:
            assert list(client.admin.list_topics()) == ["jobs"]
        for arguments in commands:
            subprocess.run([sys.executable, "-m", "logcluster", *arguments], input=b"x\n", check=True)
        assert values(cluster) == ([b"x"] if commands else [])

    assert dict(os.environ) == before


def process_state() -> object:
    return (
        [(logger.level, logger.handlers[:]) for logger in (logging.getLogger(), logging.getLogger("logcluster"))],
        [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)],
        (gc.isenabled(), gc.get_threshold(), sys.getswitchinterval(), warnings.filters[:]),
    )


def use_everything() -> tuple[list[weakref.ref], InProcessCluster]:
    with InProcessCluster() as cluster, logcluster.sync.connect() as client, client.producer() as producer:
        nodes = [weakref.ref(node) for node in cluster._brokers.nodes]
        cluster.create_topic("jobs")
        producer.send("jobs", b"x", delay_ms=60_000)
        cluster.restart(cluster.kill_leader("jobs"))
        cluster.clock.advance(minutes=1)
        assert cluster.run_jobs(lambda job: job.reject(), topic="jobs", group="g").failed
        assert "broker_fenced" in cluster.logs()
    return nodes, cluster


def test_nothing_is_left_behind_and_the_brokers_do_not_log(caplog) -> None:
    caplog.set_level(logging.DEBUG)
    use_everything()  # imports
    gc.collect()
    before, threads, files = process_state(), set(threading.enumerate()), psutil.Process().num_fds()

    nodes, _cluster = use_everything()  # pytest may keep the object

    assert process_state() == before
    assert set(threading.enumerate()) <= threads and psutil.Process().num_fds() <= files
    gc.collect()
    assert [node() for node in nodes] == [None] * 3
    assert {record.name for record in caplog.records} <= {"logcluster.client", "asyncio"}


def test_a_crashed_broker_fails_the_start_and_leaves_nothing(monkeypatch) -> None:
    async def run(self) -> None:
        raise ZeroDivisionError("a bug")

    monkeypatch.setattr(ScheduleDispatcher, "run", run)
    threads, variables = set(threading.enumerate()), dict(os.environ)

    with pytest.raises(BrokerFailed, match="a bug") as caught, InProcessCluster():
        pass

    assert isinstance(caught.value.__cause__, ZeroDivisionError)
    assert set(threading.enumerate()) <= threads and dict(os.environ) == variables


def test_a_broker_that_has_failed_is_reported_once_and_can_be_restarted(cluster) -> None:
    async def fail() -> None:
        cluster._brokers.nodes[1].end(ZeroDivisionError("a bug"))
        await cluster._brokers.wait(lambda nodes: "it has not ended yet")

    with pytest.raises(BrokerFailed, match="broker 1"):
        cluster._brokers.run(fail())

    cluster.restart(1)
    assert values(cluster) == []


def test_a_bug_that_the_application_swallows_fails_the_block(monkeypatch) -> None:
    monkeypatch.setattr(AdminRequests, "change", lambda *_, **__: 1 / 0)

    with pytest.raises(BrokerFailed, match="ZeroDivisionError"), InProcessCluster():  # noqa: SIM117
        with logcluster.sync.connect() as client, pytest.raises(logcluster.LogClusterError):
            client.admin.create_topic("jobs", timeout_ms=2_000)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"groups.partitions": 3}, "section"),
        ({"groups": {"partitons": 3}}, "partitons"),
        ({"groups": {"partitions": 0}}, "groups.partitions"),
        ({"listeners": {"host": "localhost"}}, "cannot be set"),
    ],
)
def test_wrong_settings_are_refused(settings, message: str) -> None:
    with pytest.raises(logcluster.InvalidConfig, match=message), InProcessCluster(settings=settings):
        pass


@pytest.mark.long
def test_the_methods_work_after_the_test_has_created_users(tmp_path) -> None:
    make_secret_file(tmp_path / "secret")
    with InProcessCluster(settings={"security": {"secret_file": tmp_path / "secret"}}) as cluster:
        with logcluster.sync.connect() as client:
            client.admin.create_user("root", password="a long enough password")
        cluster.create_topic("jobs")
        with pytest.raises(logcluster.LogClusterError), logcluster.sync.connect() as client:
            client.admin.create_topic("anonymous")
        assert values(cluster) == []


@pytest.mark.long
def test_kafka_grpc_and_http_on_request() -> None:
    from confluent_kafka import Producer

    with InProcessCluster() as cluster, pytest.raises(logcluster.InvalidConfig, match="kafka=True"):
        _ = cluster.kafka_bootstrap
    with InProcessCluster(kafka=True, grpc=True) as cluster:
        cluster.create_topic("jobs")
        cluster.restart(cluster.kill_leader("jobs"))
        kafka = Producer({"bootstrap.servers": cluster.kafka_bootstrap})
        kafka.produce("jobs", b"kafka")
        assert kafka.flush(30) == 0
        del kafka
        with logcluster.sync.connect(transport="grpc") as client, client.producer() as producer:
            producer.send("jobs", b"grpc")
            cluster.kill_leader("jobs")
            producer.send("jobs", b"again")
        port = int(cluster.bootstrap.split(",")[cluster.leader_of("jobs")].rpartition(":")[2]) + 2
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            f"http://127.0.0.1:{port}/livez"
        ) as page:
            assert page.status == 200
        assert values(cluster) == [b"kafka", b"grpc", b"again"]


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_does_not_keep_a_killed_broker_alive(cluster) -> None:
    read_end, write_end = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(write_end)
        os.read(read_end, 1)
        os._exit(0)
    try:
        port = int(cluster.bootstrap.split(",")[cluster.kill_leader("jobs")].rpartition(":")[2]) + 1
        with socket.socket() as probe:
            assert probe.connect_ex(("127.0.0.1", port)) == errno.ECONNREFUSED
    finally:
        os.close(write_end)
        os.close(read_end)
        os.waitpid(child, 0)


@pytest.mark.long
def test_fastapi_reaches_the_cluster_from_its_own_thread(cluster) -> None:
    from fastapi import FastAPI
    from fastapi.testclient import TestClient

    app = FastAPI()

    @app.post("/jobs")
    async def add() -> None:
        async with logcluster.connect() as client, client.producer() as producer:
            await producer.send("jobs", b"x")

    with TestClient(app) as http:
        http.post("/jobs").raise_for_status()

    assert values(cluster) == [b"x"]


@pytest.mark.long
def test_a_worker_process_gets_the_retry_that_the_clock_makes_due(cluster, client, tmp_path) -> None:
    (tmp_path / "shop.py").write_text("def handle(job):\n    print('attempt', job.delivery_count, flush=True)\n")
    with client.producer() as producer:
        producer.send("jobs", b"x")
    cluster.run_jobs(lambda job: job.nack(delay_ms=3_600_000), topic="jobs", group="g")
    command = [sys.executable, "-m", "logcluster", "worker", "shop:handle", "--topic", "jobs", "--group", "g"]

    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as worker:
        try:
            while not client.admin.queues.describe("g").sessions:
                assert worker.poll() is None
                threading.Event().wait(0.1)
            cluster.clock.advance(hours=1)
            assert next(line for line in worker.stdout if line.startswith("attempt")) == "attempt 2\n"
        finally:
            worker.terminate()


@dataclass
class Order:
    id: int


@pytest.mark.long
def test_each_cluster_has_its_own_schema_registry_on_request() -> None:
    from logcluster.schemas import Avro

    codec = Avro(Order)

    def handle(job) -> None:
        assert job.value == Order(1)

    handle.__annotations__["job"] = logcluster.Delivery[Annotated[Order, codec]]
    threads = set(threading.enumerate())
    for _ in range(2):
        with InProcessCluster(registry=True) as cluster:
            cluster.create_topic("jobs")
            with logcluster.sync.connect() as client, client.producer(value_type=codec) as producer:
                producer.send("jobs", Order(1))
            cluster.kill_leader("_schemas")
            assert any(b"Order" in (record.value or b"") for record in cluster.records("_schemas"))
            assert [record.value for record in cluster.records("jobs", value_type=codec)] == [Order(1)]
            assert cluster.run_jobs(handle, topic="jobs", group="g").succeeded
            assert os.environ["LOGCLUSTER_REGISTRY_URL"] == cluster.registry_url
    assert set(threading.enumerate()) <= threads


@pytest.mark.parametrize("turns", range(5))
async def test_a_connection_that_arrives_during_a_crash_is_closed(turns: int) -> None:
    ports = ReservedPorts(Random())
    network, port = BrokerNetwork(ports), ports.ports.lane
    await network.listen(LaneProtocol, "127.0.0.1", port, ssl_context=None)
    ports.close()

    with socket.create_connection(("127.0.0.1", port)):
        for _ in range(turns):
            await asyncio.sleep(0)
        await network.close()
        assert not [one for one in psutil.Process().net_connections("tcp") if one.laddr.port == port]
