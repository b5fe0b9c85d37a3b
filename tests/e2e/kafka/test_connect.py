"""Kafka Connect copies lines from a file to a topic, and on to another file; what it knows is in compacted topics."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from urllib.error import HTTPError, URLError

import pytest
from platform_support import COMPACTING, running, wait_until, was_compacted

from chaos.foreign.clients import CONNECT
from logcluster.runtime.entropy import SystemEntropy
from logcluster.sync import connect
from logcluster.testing import Cluster
from logcluster.testing.devcluster.layout import free_ports

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.timeout(900)]
OWN_TOPICS = ("connect-configs", "connect-offsets", "connect-status")
WORKER = """
bootstrap.servers={bootstrap}
group.id=connect
listeners=http://127.0.0.1:{port}
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
config.storage.topic=connect-configs
offset.storage.topic=connect-offsets
offset.storage.partitions=1
offset.storage.segment.ms=1000
offset.storage.min.cleanable.dirty.ratio=0.01
status.storage.topic=connect-status
status.storage.partitions=1
offset.flush.interval.ms=200
scheduled.rebalance.max.delay.ms=0
"""


class Rest:
    """The interface of the worker."""

    def __init__(self, port: int) -> None:
        self._url = f"http://127.0.0.1:{port}/connectors"

    def ask(self, path: str = "", body: Any = None) -> Any:
        """What it answers; None: nothing yet, or not this."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(
            self._url + path, data, {"Content-Type": "application/json"}, method="GET" if data is None else "PUT"
        )
        try:
            with urllib.request.urlopen(request, timeout=30) as answer:
                return json.load(answer)
        except HTTPError as refusal:
            refusal.close()
        except URLError, ConnectionError, TimeoutError:
            pass
        return None


def add_lines(path: Path, numbers: Iterable[int]) -> None:
    """Write numbered lines at the end of a file."""
    with path.open("a") as file:
        file.writelines(f"line {number}\n" for number in numbers)


def test_a_worker_that_is_killed_finds_its_place_in_compacted_topics(tmp_path: Path) -> None:
    source, sink, log = tmp_path / "source.txt", tmp_path / "sink.txt", tmp_path / "connect.log"
    properties = tmp_path / "worker.properties"
    port = free_ports(1, SystemEntropy().stream("ports"))[0].http
    rest = Rest(port)

    def is_copied_until(end: int) -> bool:
        return sink.exists() and f"line {end - 1}\n" in sink.read_text()

    with Cluster.sync(brokers=3, settings=COMPACTING, ready_timeout_ms=120_000) as cluster:
        properties.write_text(WORKER.format(bootstrap=cluster.kafka_bootstrap, port=port))
        command = "org.apache.kafka.connect.cli.ConnectDistributed", str(properties)
        add_lines(source, range(100))
        with running(log, *command, kind=CONNECT) as worker:
            wait_until(lambda: rest.ask() == [], worker, log)
            for name, more in (
                ("FileStreamSource", {"file": str(source), "topic": "lines"}),
                ("FileStreamSink", {"file": str(sink), "topics": "lines"}),
            ):
                connector = {"connector.class": name, "tasks.max": "1", **more}
                wait_until(lambda: rest.ask(f"/{name}/config", connector) is not None, worker, log)  # noqa: B023
            for end in range(200, 1_001, 100):
                wait_until(lambda: is_copied_until(end - 100), worker, log)  # noqa: B023 - called at once
                add_lines(source, range(end - 100, end))
            wait_until(lambda: is_copied_until(1_000), worker, log)
            wait_until(lambda: was_compacted(cluster, "connect-offsets"), worker, log)
        add_lines(source, range(1_000, 1_100))
        with running(log, *command, kind=CONNECT) as worker:
            wait_until(lambda: is_copied_until(1_100), worker, log)
        with connect(cluster.bootstrap) as client:
            policies = {name: client.admin.describe_config(name)["cleanup.policy"].value for name in OWN_TOPICS}
            assert policies == dict.fromkeys(OWN_TOPICS, "compact")
            with client.consumer("lines", start="earliest", until="end") as consumer:
                copied = [(record.value or b"").decode() for record in consumer]
    # Who takes over from a killed one copies again what had not been committed, and no more.
    for found in (copied, sink.read_text().splitlines()):
        assert list(dict.fromkeys(found)) == [f"line {number}" for number in range(1_100)]
        assert len(found) < 2_100, "it began anew"
