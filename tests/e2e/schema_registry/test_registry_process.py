"""`logcluster registry` as a process, on a cluster that gets its first user while the registry runs."""

import re
import shlex
import socket
import subprocess
import sys
import time
from contextlib import suppress

import pytest
from support.schema_registry import running_registry
from support.sim.registries import record

import logcluster
from logcluster.testing import Cluster

pytestmark = pytest.mark.cluster
ROOT, ANN = ("root", "root-password"), ("ann", "ann-password")


def eventually(ask, status, text=""):
    deadline = time.monotonic() + 60
    while (reply := ask()).status_code != status or text not in reply.text:
        assert time.monotonic() < deadline, reply.text
        time.sleep(0.1)
    return reply.json()


def path_of(registration):
    return f"/schemas/ids/{registration.raise_for_status().json()['id']}"


@pytest.mark.long
def test_users_are_switched_on_while_registries_run(tmp_path):
    for name, password in (ROOT, ("registry", "registry-password")):
        (tmp_path / name).write_text(password)
    with Cluster.sync(brokers=1) as cluster, running_registry(cluster.bootstrap) as anonymous:
        pay = path_of(anonymous.request("POST", "/subjects/pay-value/versions", record("x")))
        with running_registry(cluster.bootstrap, "--allow-host", "schemas.example") as public:
            assert "--allow-anonymous" in public.request("GET", "/subjects").json()["message"]
        with logcluster.sync.connect(cluster.bootstrap) as client:
            client.admin.create_user(*ROOT)
        eventually(lambda: anonymous.request("GET", pay), 401)
        eventually(lambda: anonymous.request("GET", "/readyz"), 503, "--user")
        assert "--user" in anonymous.request("GET", "/subjects", auth=ROOT).json()["message"]

        with logcluster.sync.connect(cluster.bootstrap, user=ROOT[0], password=ROOT[1]) as client:
            admin = client.admin
            admin.create_user("registry", "registry-password")
            admin.create_user(*ANN)
            write = logcluster.Acl.allow(
                "User:ann", logcluster.AclOperation.WRITE, logcluster.ResourceType.TOPIC, "orders"
            )
            admin.create_acls([write])
            own = ("--user", "registry", "--password-file", str(tmp_path / "registry"))
            with running_registry(cluster.bootstrap, *own) as registry:
                message = eventually(lambda: registry.request("GET", "/readyz"), 503, "lacks rights")["message"]
                assert registry.request("GET", "/subjects", auth=ANN).json()["message"] == message
                assert message in registry.log
                for hint in re.findall(r"`(.*?)`", message):
                    login = [
                        "--bootstrap",
                        cluster.bootstrap,
                        "--user",
                        "root",
                        "--password-file",
                        str(tmp_path / "root"),
                    ]
                    subprocess.run([sys.executable, "-m", *shlex.split(hint), *login], check=True)
                eventually(lambda: registry.request("GET", "/readyz"), 200)
                check_callers(registry, admin, pay)
                cluster.kill(0)
                time.sleep(1.1)  # until the cached rights are old
                assert registry.request("GET", pay, auth=ROOT).status_code == 200
                assert registry.request("GET", pay).status_code == 401
                assert "127.0.0.1" not in eventually(lambda: registry.request("GET", "/readyz"), 503)["message"]


def check_callers(registry, admin, pay):
    orders = path_of(registry.request("POST", "/subjects/orders-value/versions", record("y"), auth=ANN))
    assert registry.request("GET", "/subjects", auth=ANN).json() == ["orders-value"]
    assert registry.request("GET", "/subjects", auth=ROOT).json() == ["orders-value", "pay-value"]
    assert registry.request("GET", pay, auth=ANN).json()["error_code"] == 40301
    assert registry.request("GET", "/subjects/a%2Fb.proto/versions", auth=ANN).json()["error_code"] == 40301
    assert registry.request("GET", "/subjects", headers={"Authorization": "Bearer made.up"}).status_code == 401
    admin.delete_acls(principal="User:ann")
    eventually(lambda: registry.request("GET", orders, auth=ANN), 403)
    admin.delete_user("ann")
    eventually(lambda: registry.request("GET", "/subjects", auth=ANN), 401)
    eventually(lambda: registry.request("GET", "/subjects", auth=ANN), 429)
    assert registry.request("GET", "/subjects", auth=ROOT).status_code == 200


def test_headers_without_end_are_refused():
    with (
        socket.create_server(("127.0.0.1", 0)) as silent_broker,
        running_registry(f"127.0.0.1:{silent_broker.getsockname()[1]}") as registry,
    ):
        port, sent_mib = int(registry.url.rpartition(":")[2].strip("/")), 0
        with socket.create_connection(("127.0.0.1", port), timeout=60) as client, suppress(ConnectionError):
            client.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nX: ")
            while sent_mib < 64:
                client.sendall(b"a" * 2**20)
                sent_mib += 1
        assert sent_mib < 64
        assert registry.request("GET", "/healthz").status_code == 200
