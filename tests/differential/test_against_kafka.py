"""Sends the same requests to logcluster and Apache Kafka; kafka-compatibility.md must list exactly what differs.

`DIFFERENTIAL_SEED=100 pytest tests/differential` generates other requests.
"""

from __future__ import annotations

import os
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
from support.kafka.apache_kafka import START_TIMEOUT_S, apache_kafka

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
OWN_SETTINGS = {
    "groups": {"partitions": 1, "initial_rebalance_delay_ms": 0},
    "transactions": {"partitions": 1},
    "queues": {"partitions": 1},
}


@pytest.fixture(scope="module")
def kafka_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """One broker of Apache Kafka, from Maven."""
    directory = tmp_path_factory.mktemp("kafka")
    with apache_kafka(directory, if_skipped="LOGCLUSTER IS NOT COMPARED WITH APACHE KAFKA") as kafka:
        yield kafka.port


@pytest.fixture(scope="module")
def own_port(kafka_port: int) -> Iterator[int]:
    with Cluster.sync(brokers=1, settings=OWN_SETTINGS, ready_timeout_ms=START_TIMEOUT_S * 1_000) as cluster:
        yield int(cluster.kafka_bootstrap.rpartition(":")[2])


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
