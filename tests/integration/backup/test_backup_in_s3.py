"""The commands against real brokers and a real S3 service, SeaweedFS, on loopback with dummy keys."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import time
import urllib.error
import urllib.request
from itertools import islice

import pytest
from typer.testing import CliRunner

import logcluster.sync
from logcluster.apps.backup import blocking
from logcluster.cli.app import app
from logcluster.model.errors import BackupRefused
from logcluster.testing import Cluster

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(shutil.which("weed") is None, reason="needs `weed` (SeaweedFS, from conda-forge)"),
]
KEY, SECRET = "dummy", "dummy-secret"


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    folder = tmp_path_factory.mktemp("s3")
    identities = [
        {
            "name": "backup",
            "credentials": [{"accessKey": KEY, "secretKey": SECRET}],
            "actions": ["Read", "Write", "List"],
        },
        {"name": "anonymous", "actions": ["Admin"]},
    ]
    (folder / "s3.json").write_text(json.dumps({"identities": identities}))
    names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    options = ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.ip.bind=127.0.0.1", "-master.telemetry=false", "-s3"]
    options += [f"-dir={folder}", "-s3.config=s3.json", "-s3.port.iceberg=0", "-master.volumeSizeLimitMB=64"]
    options += ["-volume.max=32", "-volume.minFreeSpace=0", *(f"-{name}={port}" for name, port in ports.items())]
    url = f"http://127.0.0.1:{ports['s3.port']}"
    with (folder / "log").open("w") as log:
        server = subprocess.Popen(
            ["weed", "server", *options], cwd=folder, env={"PATH": os.environ["PATH"]}, stdout=log, stderr=log
        )
    try:
        opener, deadline = urllib.request.build_opener(urllib.request.ProxyHandler({})), time.monotonic() + 120
        while True:
            try:
                opener.open(urllib.request.Request(f"{url}/backups", method="PUT"), timeout=30).close()
                break
            except urllib.error.URLError:
                assert server.poll() is None and time.monotonic() < deadline, (folder / "log").read_text()
                time.sleep(0.2)
        yield url
    finally:
        server.kill()
        server.wait()


@pytest.fixture(autouse=True)
def environment(monkeypatch, endpoint):
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name, value in (("AWS_ACCESS_KEY_ID", KEY), ("AWS_SECRET_ACCESS_KEY", SECRET), ("AWS_ENDPOINT_URL", endpoint)):
        monkeypatch.setenv(name, value)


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
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong-secret")
    denied = backup("ls", "s3://backups/x")
    for result, text in ((dead, "no valid response"), (missing, "does not exist"), (denied, "denied access (403")):
        assert (result.exit_code, text in result.stderr, "-secret" in result.output) == (5, True, False), result.output
