"""Sends the same requests to logcluster and Apache Kafka; kafka-compatibility.md must list exactly what differs.

`DIFFERENTIAL_SEED=100 pytest tests/differential` generates other requests.
"""

from __future__ import annotations

import os
import random
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import differential_admin
import differential_groups
import differential_records
import differential_transactions
import pytest
from differential_comparison import MANUAL, Difference, Key, add_differences, documented
from differential_session import Exchange, Session
from kafka.protocol.api_key import ApiKey

from chaos.foreign.clients import BROKER, Unavailable
from logcluster.devcluster.layout import free_ports
from logcluster.testing import Cluster

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(1_800)]

CASES = (
    *differential_records.CASES,
    *differential_admin.CASES,
    *differential_groups.CASES,
    *differential_transactions.CASES,
)
SEED_COUNT = 15
"""Fetch has the most versions, 15. With as many seeds, every situation is sent in every version."""
START_TIMEOUT_S = 240
OWN_SETTINGS = {
    "groups": {"partitions": 1, "initial_rebalance_delay_ms": 0},
    "transactions": {"partitions": 1},
    "queues": {"partitions": 1},
}
KAFKA_SETTINGS = """
process.roles=broker,controller
node.id=0
controller.quorum.voters=0@127.0.0.1:{controller_port}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}
controller.listener.names=CONTROLLER
log.dirs={directory}
log.cleaner.dedupe.buffer.size=2097152
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
share.coordinator.state.topic.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
"""


@pytest.fixture(scope="module")
def kafka_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """One broker of Apache Kafka, from Maven."""
    try:
        java = BROKER.make()
    except Unavailable as error:
        pytest.skip(f"LOGCLUSTER IS NOT COMPARED WITH APACHE KAFKA: {error}")
    directory = tmp_path_factory.mktemp("kafka")
    (ports,) = free_ports(1, random.Random())
    settings, log = directory / "server.properties", directory / "server.log"
    settings.write_text(
        KAFKA_SETTINGS.format(port=ports.grpc, controller_port=ports.lane, directory=directory / "data")
    )
    storage = [*java, "kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", settings]
    subprocess.run(storage, check=True, stdout=subprocess.DEVNULL, timeout=START_TIMEOUT_S)
    with log.open("wb") as out, subprocess.Popen([*java, "kafka.Kafka", settings], stdout=out, stderr=out) as process:
        try:
            deadline_s = time.monotonic() + START_TIMEOUT_S
            while not _is_up(ports.grpc):
                assert process.poll() is None and time.monotonic() < deadline_s, log.read_text()[-3_000:]
                time.sleep(0.2)
            yield ports.grpc
        finally:
            process.kill()


@pytest.fixture(scope="module")
def own_port(kafka_port: int) -> Iterator[int]:
    with Cluster.sync(brokers=1, settings=OWN_SETTINGS, ready_timeout_ms=START_TIMEOUT_S * 1_000) as cluster:
        yield int(cluster.kafka_bootstrap.rpartition(":")[2])


def _is_up(port: int) -> bool:
    try:
        return bool(_versions(port))
    except (ConnectionError, KeyError):
        return False


def _versions(port: int) -> dict[str, range]:
    with closing(Session(port, {}, case="versions", seed=0, now_ms=0)) as session:
        apis = session.call("ApiVersions", 0)["api_keys"]
    names = {key.value: key.name for key in ApiKey}
    return {
        names[api["api_key"]]: range(api["min_version"], api["max_version"] + 1)
        for api in apis
        if api["api_key"] in names
    }


def _run(case, versions: dict[str, range], seed: int, now_ms: int, port: int) -> list[Exchange]:
    with closing(Session(port, versions, case=case.__name__, seed=seed, now_ms=now_ms)) as session:
        session.call("FindCoordinator", 0, key="group")  # creates the topic of committed offsets
        case(session)
    return session.exchanges


def test_the_manual_lists_every_difference_and_no_other(kafka_port: int, own_port: int) -> None:
    versions = _versions(own_port)
    first_seed = int(os.environ.get("DIFFERENTIAL_SEED", "0"))
    found: dict[Key, Difference] = {}
    sent: list[Key] = []
    with ThreadPoolExecutor(2) as pool:
        for seed in range(first_seed, first_seed + SEED_COUNT):
            for case in CASES:
                run = partial(_run, case, versions, seed, int(time.time() * 1_000))
                kafka, own = pool.map(run, (kafka_port, own_port))
                add_differences(found, kafka, own)
                sent += [(exchange.api, exchange.situation) for exchange in own]
    print(f"{len(sent)} requests in {len(set(sent))} situations; {len(found)} situations differ")
    listed = documented(MANUAL.read_text(encoding="utf-8"))
    problems = [
        f"{key}\n  found:  {found.get(key)}\n  listed: {listed.get(key)}"
        for key in sorted({*found, *listed})
        if found.get(key) != listed.get(key)
    ]
    assert not problems, "fix these differences, or correct docs/reference/kafka-compatibility.md:\n" + "\n".join(
        problems
    )
