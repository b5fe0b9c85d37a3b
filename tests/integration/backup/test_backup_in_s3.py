"""The commands against real brokers and a real S3 service, SeaweedFS, on loopback with dummy keys."""

import json
import os
import socket
from itertools import islice

import pytest
from support.backup_stores import check_backup_store_contract
from support.s3 import needs_weed, use_dummy_keys
from typer.testing import CliRunner

import logcluster.sync
from chaos.object_store import seaweedfs
from logcluster.apps.backup import blocking
from logcluster.apps.backup.stores import open_store
from logcluster.cli.app import app
from logcluster.model.errors import BackupRefused
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, needs_weed]


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with seaweedfs(tmp_path_factory.mktemp("s3"), "backups") as url:
        yield url


@pytest.fixture(autouse=True)
def environment(monkeypatch, endpoint):
    use_dummy_keys(monkeypatch, endpoint)


def backup(*arguments):
    return CliRunner().invoke(app, ["backup", *arguments])


def succeeding(*arguments):
    result = backup(*arguments, "-o", "json")
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


def test_a_topic_is_backed_up_pruned_and_restored():
    location, values = "s3://backups/a prefix/prod", [os.urandom(250_000) for _ in range(48)]
    with Cluster.sync(brokers=1) as cluster, logcluster.sync.connect(cluster.bootstrap) as client:
        client.admin.create_topic("orders", partitions=1)
        with client.producer() as producer:
            for part in (values[:44], values[44:]):
                for value in part:
                    producer.send("orders", value)
                facts = succeeding("create", location, "--bootstrap", cluster.bootstrap)
        assert facts["written_bytes"] < facts["size_bytes"] / 4
        assert len(succeeding("prune", location, "--keep", "1")["deleted"]) == 1
        assert [(row["backup_id"], row["state"]) for row in succeeding("verify", location)] == [
            (facts["backup_id"], "intact")
        ]
        with pytest.raises(BackupRefused, match="not empty"):
            blocking.restore_backup(client, location)
        succeeding("restore", location, "--topic", "orders=copy", "--bootstrap", cluster.bootstrap)
        with client.consumer("copy", start="earliest") as consumer:
            assert [record.value for record in islice(consumer, len(values))] == values


def test_errors_name_their_cause_and_no_secret(monkeypatch):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        dead = backup("ls", "s3://backups/x", "--endpoint", f"http://127.0.0.1:{unused.getsockname()[1]}")
    missing = backup("ls", "s3://absent/x")
    assert "create the bucket, or check its name" in missing.stderr
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong-secret")
    denied = backup("ls", "s3://backups/x")
    for result, text in ((dead, "no valid response"), (missing, "does not exist"), (denied, "denied access (403")):
        assert (result.exit_code, text in result.stderr, "-secret" in result.output) == (5, True, False), result.output


async def test_a_bucket_meets_the_contract_of_backup_stores():
    async with open_store("s3://backups/contract") as store:
        await check_backup_store_contract(store)
