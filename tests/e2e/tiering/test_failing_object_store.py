"""Broker processes with a real S3 service that fails, and what their users and operators see of it."""

import json
import os
import re
import tarfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice

import pytest
from support.s3 import needs_weed
from typer.testing import CliRunner

from chaos.object_store import SECRET
from logcluster.apps.overview.scraped_metrics import parse_metrics
from logcluster.cli.app import app
from logcluster.model.errors import RemoteDataDamaged
from logcluster.sync import connect
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
DENIED, BUSY = (403, "AccessDenied"), (503, "SlowDown")


def until(condition):
    deadline = time.monotonic() + 150
    while not (found := condition()):
        assert time.monotonic() < deadline, "the condition never became true"
        time.sleep(0.1)
    return found


class Topic:
    """A tiered topic with one partition, a replica on every broker, and small segments."""

    def __init__(self, cluster, client):
        self.cluster, self.client, self.values = cluster, client, []
        settings = {"remote.storage.enable": "true", "local.retention.bytes": "1"}
        client.admin.create_topic("events", partitions=1, replication_factor=len(cluster.broker_ids), config=settings)
        self.leader_id = cluster.leader_of("events", 0)

    def produce(self):
        """Write several segments."""
        with self.client.producer() as producer:
            for _ in range(8):
                self.values.append(os.urandom(40_000))
                producer.send("events", self.values[-1])

    def read(self, offset=0):
        with self.client.consumer("events", start=offset) as consumer:
            return [record.value for record in islice(consumer, len(self.values) - offset)]

    def remote(self):
        (replica,) = self.client.admin.describe_replicas(["events"], broker_id=self.leader_id)
        return replica.remote

    def wait_tiered(self):
        until(lambda: self.remote().local_start_offset >= len(self.values) - 2)

    def command(self, *arguments):
        return CliRunner().invoke(app, [*arguments, "--bootstrap", self.cluster.bootstrap, "-o", "json"])

    def problems(self):
        """The failed checks of tiered storage in `doctor`."""
        checks = json.loads(self.command("doctor").stdout)["checks"]
        return {one["check"]: one["found"] for one in checks if one["check"].startswith("tiering-")}

    def page(self, path):
        url = f"http://127.0.0.1:{self.cluster.node(self.leader_id).ports.http}{path}"
        with urllib.request.urlopen(url, timeout=30) as response:
            return response.read().decode()


@contextmanager
def tiered_topic(url, *, brokers, endpoint=""):
    settings = {"tiering": {"url": url, "endpoint": endpoint}, "data": {"segment_bytes_max": 100_000}}
    with Cluster.sync(brokers=brokers, settings=settings) as cluster, connect(cluster.bootstrap) as client:
        yield Topic(cluster, client)


def in_s3(proxy, *, brokers):
    return tiered_topic("s3://tiered/faults", brokers=brokers, endpoint=proxy.endpoint)


@needs_weed
def test_a_store_that_denies_access_from_the_start_is_reported_and_then_catches_up(proxy, monkeypatch, tmp_path):
    token = "dummy-session-token"
    monkeypatch.setenv("AWS_SESSION_TOKEN", token)
    proxy.fail(DENIED)
    with in_s3(proxy, brokers=1) as topic:
        topic.produce()
        until(lambda: topic.problems().keys() == {"tiering-store", "tiering-write"})
        assert re.search("events-0: .*403 AccessDenied", topic.problems()["tiering-write"])
        assert topic.remote().local_start_offset == 0 and topic.read() == topic.values
        assert json.loads(topic.page("/readyz"))["ready"]
        assert parse_metrics(topic.page("/metrics")).total("logcluster_tiering_problems", kind="write") == 1
        health = topic.command("cluster", "health")
        assert (health.exit_code, topic.command("cluster", "wait").exit_code) == (5, 0)

        log, bundle = tmp_path / "node.log", tmp_path / "bundle.tar.gz"
        log.write_text(topic.cluster.logs(topic.leader_id))
        assert topic.command("debug", "bundle", "--out", str(bundle), "--log", str(log)).exit_code == 0
        with tarfile.open(bundle) as archive:
            bundled = "".join(archive.extractfile(member).read().decode() for member in archive if member.isfile())
        settings = topic.command("config", "show", "tiering.url").output
        assert "s3://tiered" in settings and all("AccessDenied" in text for text in (bundled, health.output))
        for text in (log.read_text(), bundled, health.output, settings, topic.command("doctor").output):
            assert SECRET not in text and token not in text

        monkeypatch.delenv("AWS_SESSION_TOKEN")  # the service would reject it
        topic.cluster.stop(topic.leader_id)
        proxy.heal()
        topic.cluster.start(topic.leader_id)
        topic.wait_tiered()
        assert topic.read() == topic.values and not topic.problems()


@needs_weed
@pytest.mark.long
@pytest.mark.parametrize("fault", ["slow", "down", DENIED, BUSY], ids=str)
def test_an_outage_affects_only_the_readers_of_old_records(proxy, fault, caplog):
    with ThreadPoolExecutor() as threads, in_s3(proxy, brokers=3) as topic:
        topic.produce()
        topic.wait_tiered()
        proxy.fail(fault)
        topic.produce()
        until(lambda: proxy.failed_count)
        local_start = topic.remote().local_start_offset
        topic.produce()
        waiting = threads.submit(topic.read)
        until(lambda: "retrying: RemoteStorageUnavailable" in caplog.text)
        until(lambda: topic.problems().keys() == {"tiering-read", "tiering-write"})
        assert topic.remote().local_start_offset == local_start <= 8
        assert topic.read(local_start) == topic.values[local_start:]
        assert "object store" in topic.command("top", "--once").output

        assert not waiting.done()
        proxy.heal()
        assert waiting.result() == topic.values
        topic.wait_tiered()
        topic.cluster.kill(topic.leader_id)
        assert topic.read() == topic.values


@needs_weed
@pytest.mark.long
@pytest.mark.parametrize("fault", ["damaged", (404, "NoSuchKey")], ids=str)
def test_a_lost_object_is_an_error_and_not_a_gap(proxy, fault):
    with in_s3(proxy, brokers=1) as topic:
        topic.produce()
        topic.wait_tiered()
        proxy.fail(fault, only=".segment")
        with pytest.raises(RemoteDataDamaged):
            topic.read()
        assert ".segment" in topic.problems()["tiering-damaged"]
        proxy.heal()
        until(lambda: can_read(topic))
        assert not topic.problems()


@needs_weed
@pytest.mark.long
def test_a_backup_reads_the_bucket_and_restores_a_topic_whose_objects_are_lost(proxy, tmp_path):
    def backup(*arguments):
        result = topic.command("backup", *arguments)
        assert result.exit_code == 0, result.output
        return json.loads(result.stdout)

    def brokers_read_bytes():
        return float(re.search(r"^logcluster_tiering_read_bytes_total (\S+)", topic.page("/metrics"), re.MULTILINE)[1])

    with in_s3(proxy, brokers=1) as topic:
        for _ in range(2):
            topic.produce()
            topic.wait_tiered()
            facts = backup("create", str(tmp_path))
            assert facts["warnings"] == []
        assert facts["written_bytes"] < 0.6 * facts["size_bytes"]
        assert brokers_read_bytes() == 0

        proxy.fail((404, "NoSuchKey"), only=".segment")
        with pytest.raises(RemoteDataDamaged):
            topic.read()
        assert "events-0: offsets 0 to" in backup("create", str(tmp_path))["warnings"][0]
        proxy.heal()
        topic.client.admin.delete_topic("events")
        backup("restore", str(tmp_path), "--topic", "events")
        topic.produce()
        topic.wait_tiered()
        assert topic.read() == topic.values
        until(brokers_read_bytes)


def can_read(topic):
    try:
        return topic.read() == topic.values
    except RemoteDataDamaged:  # the broker remembers a failure for a moment
        return False


@needs_weed
@pytest.mark.long
def test_a_broker_stops_cleanly_while_the_store_does_not_respond(proxy):
    proxy.fail("slow")
    with in_s3(proxy, brokers=1) as topic:
        topic.produce()
        until(lambda: proxy.failed_count >= 2)
        topic.cluster.stop(topic.leader_id)
        log = topic.cluster.logs(topic.leader_id)
        assert '"event": "stopped"' in log and "Traceback" not in log and "panic" not in log


@pytest.mark.long
def test_nothing_leaves_the_disks_while_a_replica_has_another_folder(tmp_path):
    for name in ("shared", "private"):
        (tmp_path / name).mkdir()
    with tiered_topic((tmp_path / "shared").as_uri(), brokers=3) as topic:
        follower_id = (topic.leader_id + 1) % 3
        path = topic.cluster.node(follower_id).config_path

        def restart_with(old, new):
            topic.cluster.stop(follower_id)
            path.write_text(path.read_text().replace(str(tmp_path / old), str(tmp_path / new)))
            topic.cluster.start(follower_id)

        restart_with("shared", "private")
        topic.produce()
        assert f"broker {follower_id}: its store" in until(topic.problems)["tiering-unshared"]
        assert topic.remote().local_start_offset == 0

        restart_with("private", "shared")
        topic.wait_tiered()
        until(lambda: not topic.problems())
