"""`logcluster standby` between two real clusters with TLS and users."""

import contextlib
import json
import signal
import subprocess
import sys
import time
import urllib.request

import pytest
from support.cluster.certificate_files import Files
from typer.testing import CliRunner

import logcluster
import logcluster.sync
from logcluster.cli.app import app
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


def run(*words, code=0):
    result = CliRunner().invoke(app, words)
    assert result.exit_code == code, result.output
    return result


def wait_for(condition):
    deadline = time.monotonic() + 120
    while not (found := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return found


@pytest.fixture
async def clusters(tmp_path):
    files = Files(tmp_path / "tls")
    cert_file, key_file = files.issue("node", "127.0.0.1", "localhost")
    (tmp_path / "secret").write_text("0123456789abcdef" * 2)
    settings = {
        "tls": {"cert_file": str(cert_file), "key_file": str(key_file), "ca_file": str(files.ca_file)},
        "security": {"secret_file": str(tmp_path / "secret")},
    }
    options = {"brokers": 1, "settings": settings, "tls": files.tls(), "ready_timeout_ms": 120_000}
    async with Cluster(**options) as east, Cluster(**options) as west:
        yield files, east, west


def status():
    return json.loads(run("standby", "status", "--json", "--profile", "west").stdout)


def catch_up():
    now_ms = time.time() * 1000
    # A follower that is still starting has not made the cluster a standby yet.
    wait_for(lambda: CliRunner().invoke(app, ["standby", "status", "--profile", "west"]).exit_code != 3)
    wait_for(lambda: (status()["cut_time_ms"] or 0) > now_ms)


@contextlib.contextmanager
def follower(*words):
    command = [sys.executable, "-m", "logcluster", "standby", "follow", "--http-port", "0", *words]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process, process.stderr.readline().split()[-1]
        finally:
            process.kill()


def test_a_standby_with_users_and_tls_is_followed_promoted_and_followed_back(clusters, tmp_path, monkeypatch):
    files, east, west = clusters
    monkeypatch.setenv("LOGCLUSTER_PROFILES_FILE", str(tmp_path / "profiles.toml"))

    def connect(cluster, user, password):
        return logcluster.sync.connect(cluster.bootstrap, tls=files.tls(), user=user, password=password)

    def create_operator(name, cluster):
        (tmp_path / name).write_text(f"{name}-password")
        with connect(cluster, None, None) as client:
            client.admin.create_user("operator", f"{name}-password")
        login = ["--user", "operator", "--password-file", str(tmp_path / name), "--tls-ca", str(files.ca_file)]
        run("profile", "create", name, "--bootstrap", cluster.bootstrap, *login)

    create_operator("east", east)
    forward = ["--source-profile", "east", "--profile", "west"]
    open_west = ["--bootstrap", west.bootstrap, "--tls-ca", str(files.ca_file)]
    assert "not a standby" in run("standby", "status", *open_west, code=3).stderr
    assert "everybody could read" in run("standby", "follow", *forward[:2], *open_west, code=1).stderr
    create_operator("west", west)
    assert "--source-profile" in run("standby", "follow", "--source", east.bootstrap, *forward[2:], code=5).stderr
    with connect(west, "operator", "west-password") as client:
        client.admin.create_user("local", "local-password")

    with connect(east, "operator", "east-password") as primary, follower(*forward) as (process, port):
        primary.admin.create_topic("orders", partitions=1)
        for name in ("shop", "gone"):
            primary.admin.create_user(name, "first-password")
            run("acl", "add", name, "--operation", "read", "--topic", "orders", "--profile", "east")
        with primary.producer() as producer:
            producer.send("orders", b"1")
        with primary.queue("orders", group="workers") as queue:
            next(iter(queue)).reject()
        wait_for(lambda: "dlq.workers" in primary.admin.list_topics())
        wait_for(lambda: sum(primary.admin.list_offsets("dlq.workers", "latest")))
        catch_up()
        primary.admin.set_password("shop", "interim-password")
        primary.admin.set_password("shop", "second-password", keep_old_ms=3_600_000)
        primary.admin.delete_user("gone")
        primary.admin.delete_acls(principal="User:gone")
        catch_up()
        with connect(west, "shop", "interim-password") as shop:
            assert shop.admin.who_am_i().principal == "shop"
        with connect(west, "shop", "second-password") as shop:
            with shop.consumer("orders", start="earliest", until="latest") as records:
                assert [record.value for record in records] == [b"1"]
            with pytest.raises(logcluster.TopicAuthorizationFailed), shop.consumer("__standby_journal") as records:
                next(iter(records))
        with connect(west, "operator", "west-password") as client:
            assert [user.name for user in client.admin.users()] == ["local", "operator", "shop"]
            assert client.admin.acls() == primary.admin.acls() != []
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://127.0.0.1:{port}/metrics") as response:
            assert b"\nlogcluster_standby_follower_lag_seconds " in response.read()
        assert "users that the source does not have: 'local'" in run("standby", "status", "--profile", "west").stderr
        for words in ("queue ls", "schedule ls", "schedule ls orders", "dlq redrive workers"):
            assert "is a standby" in run(*words.split(), "--profile", "west").stderr
        assert "is a standby" in run("queue", "describe", "workers", "--profile", "west", code=3).stderr
        assert "following" in run("standby", "status", "--profile", "west").stdout
        process.send_signal(signal.SIGTERM)
        assert process.wait() == 0
    assert status()["problem"]["message"] == "no follower is running"
    run("standby", "status", "--max-lag", "1ms", "--profile", "west", code=1)

    (tmp_path / "shop").write_text("second-password")
    login = ["--user", "shop", "--password-file", str(tmp_path / "shop"), "--tls-ca", str(files.ca_file)]
    run("profile", "create", "shop", "--bootstrap", east.bootstrap, *login)
    assert "source: " in run("standby", "follow", "--source-profile", "shop", *forward[2:], code=1).stderr
    assert status()["problem"]["kind"] == "denied"

    assert "was copied completely" in run("standby", "promote", *forward).stdout
    with connect(west, "operator", "west-password") as client, client.producer() as producer:
        assert producer.send("orders", b"2").offset == 1
        client.admin.delete_user("shop")
    run("standby", "follow", "--once", "--source-profile", "west", "--profile", "east")
    promotion = json.loads(run("standby", "promote", "--json", "--profile", "east").stdout)
    assert promotion["is_planned"]
    assert promotion["warnings"] == ["user 'operator' runs the follower, so it is not changed"]
    with connect(east, "operator", "east-password") as client, client.producer() as producer:
        assert producer.send("orders", b"3").offset == 2
        assert [user.name for user in client.admin.users()] == ["local", "operator"]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ([], "name the source"),
        (["--source", "http://127.0.0.1:1"], "omit the scheme"),
        (["--source", "kafka://127.0.0.1:1", "--source-profile", "east"], "use --source-config"),
        (["--source", "127.0.0.1:1", "--source-config", "file"], "use --source-profile"),
        (["--source", "127.0.0.1:1", "--recopy", "a"], "requires --once"),
        (["--source", "127.0.0.1:1", "--topics", ""], "pattern is empty"),
        (["--source", "127.0.0.1:1", "--interval", "1ms"], "at least 100ms"),
    ],
)
def test_bad_options_of_a_follower_are_refused_before_it_connects(words, message):
    assert message in run("standby", "follow", *words, code=2).stderr
