"""The export of records that the backup reference documents, run as it stands there."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from e2e_support import ROOT

import logcluster.sync
from logcluster.testing import Cluster, SyncCluster

pytestmark = pytest.mark.cluster

Record = tuple[int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]
RECORDS: list[Record] = [
    (1_700_000_000_000 + number, b"key %d" % (number % 10), b"value %d" % number, []) for number in range(200)
] + [
    (1_700_000_001_000, b"key 3", None, []),
    (1_700_000_001_001, b"\xff\x00", b"\x80\r\n", [("a", b"1"), ("a", b"\xfe"), ("b", None)]),
    (1_700_000_001_002, b"", b"", [("empty", b"")]),
    (1_700_000_001_003, None, "Müller \U0001f600".encode(), []),
]


@pytest.fixture(scope="module")
def cluster() -> Iterator[SyncCluster]:
    """Not the shared one: the recipes use common names for topics and groups."""
    with Cluster.sync(brokers=1) as running:
        yield running


def documented_commands(heading: str) -> tuple[str, str]:
    """The two blocks of the section: writing the files, and restoring from them."""
    page = (ROOT / "docs" / "reference" / "backup.md").read_text(encoding="utf-8")
    section = page.split(f"### {heading}", 1)[1]
    backup, restore = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[:2]
    return backup, restore


def by_partition(cluster: SyncCluster) -> dict[int, list[Record]]:
    """All records of the topic; of each partition in their order."""
    found: dict[int, list[Record]] = {}
    with (
        logcluster.sync.connect(cluster.bootstrap) as client,
        client.consumer("orders", start="earliest", until="end", isolation="read_committed") as consumer,
    ):
        for record in consumer:
            fields = (record.timestamp_ms, record.key, record.value, list(record.headers))
            found.setdefault(record.partition, []).append(fields)
    return found


def run(script: str, cluster: SyncCluster, directory: Path) -> None:
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "LOGCLUSTER_BOOTSTRAP": cluster.bootstrap}
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", script], cwd=directory, env=environment, capture_output=True, check=False
    )
    assert done.returncode == 0, done.stderr.decode()


def test_documented_backup_restores_every_committed_record(cluster: SyncCluster, tmp_path: Path) -> None:
    backup, restore = documented_commands("Records in a file")
    with logcluster.sync.connect(cluster.bootstrap) as client:
        client.admin.create_topic("orders", partitions=3, config={"retention.ms": -1})
        with client.producer() as producer:
            for timestamp_ms, key, value, headers in RECORDS:
                producer.send_nowait("orders", value, key, headers, timestamp_ms=timestamp_ms)
        with client.producer(transactional_id="backup-test") as producer:
            with producer.transaction() as transaction:
                transaction.send("orders", b"aborted", key=b"key 1")
                transaction.abort()
            with producer.transaction() as transaction:
                transaction.send("orders", b"committed", key=b"key 1")
        with client.consumer("orders", start="earliest", isolation="read_committed") as consumer:
            next(record for record in consumer if record.value == b"committed")
        client.admin.create_partitions("orders", 6)  # the keys above now belong to other partitions
    before = by_partition(cluster)
    assert sum(map(len, before.values())) == len(RECORDS) + 1

    run(backup, cluster, tmp_path)
    with logcluster.sync.connect(cluster.bootstrap) as client:
        client.admin.delete_topic("orders")
    run(restore, cluster, tmp_path)

    assert by_partition(cluster) == before


@pytest.mark.skipif(shutil.which("jq") is None, reason="the recipe needs jq")
def test_documented_backup_restores_the_undecided_dead_letters(cluster: SyncCluster, tmp_path: Path) -> None:
    backup, restore = documented_commands("Dead letters in a file")
    with logcluster.sync.connect(cluster.bootstrap) as client:
        client.admin.create_topic("jobs", partitions=1)
        with client.producer() as producer, client.queue("jobs", group="workers") as queue:
            for key in (b"a", b"b", b"c"):
                producer.send("jobs", b"\xff" + key, key)
                queue.read(1)[0].reject()
        while sum(listing.undecided_count for listing in client.dead_letters.groups()) < 3:
            time.sleep(0.05)
        client.dead_letters.purge("workers", where={"key": "b"})
        run(backup, cluster, tmp_path)
        client.admin.delete_topic("dlq.workers")
    run(restore, cluster, tmp_path)
    with logcluster.sync.connect(cluster.bootstrap) as client:
        assert [letter.record.value for letter in client.dead_letters.read("workers")] == [b"\xffa", b"\xffc"]
