"""The applications of a dev cluster. A small HTTP server stands in for the console."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support.cluster.ports import free_base_port

from logcluster.cli.dev_applications import application_lines, application_urls, await_applications, spawn_applications
from logcluster.testing.devcluster import applications
from logcluster.testing.devcluster.applications import client_options
from logcluster.testing.devcluster.growth import open_or_create
from logcluster.testing.devcluster.layout import dev_ports
from logcluster.testing.devcluster.processes import send_signal
from logcluster.testing.devcluster.state import DevCluster

HOST = "127.0.0.1"
SERVER = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.path == "/healthz" else 404)
        self.end_headers()
http.server.HTTPServer((sys.argv[3], int(sys.argv[5])), Handler).serve_forever()
"""


def stand_in(monkeypatch: pytest.MonkeyPatch, program: str) -> None:
    monkeypatch.setattr(applications, "own_command", lambda *words: [sys.executable, "-c", program, *words])


def create(directory: Path, port: int, count: int) -> DevCluster:
    cluster = DevCluster.create(directory, cluster_id="c", host=HOST, ports=dev_ports(port, count))
    cluster.processes.write_configs(cluster_id="c")
    return cluster


@pytest.fixture
async def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[DevCluster]:
    stand_in(monkeypatch, SERVER)
    created = create(tmp_path, free_base_port(1), 1)
    yield created
    await created.stop_applications()


async def start(cluster: DevCluster, *, timeout_ms: int = 60_000, is_stopping: bool = False) -> None:
    spawn_applications(cluster, ["console"], ends_with_caller=False)
    await await_applications(cluster, timeout_ms=timeout_ms, is_stopping=lambda: is_stopping)


async def test_another_command_finds_and_stops_it(cluster: DevCluster) -> None:
    await start(cluster)

    loaded = DevCluster.load(cluster.directory)
    assert application_urls(loaded) == {"registry_url": None, "console_url": f"http://{HOST}:{cluster.first_port + 8}"}
    await loaded.stop_applications()
    assert application_urls(cluster) == {"registry_url": None, "console_url": None}
    assert application_lines(cluster) == [f"console: stopped; see {cluster.directory / 'console.log'}"]


async def test_it_is_found_without_a_readable_state_file_and_at_a_restart(cluster: DevCluster) -> None:
    await start(cluster)
    (cluster.directory / "dev.json").write_text("{")

    reopened = open_or_create(cluster.directory, nodes=None, port=cluster.first_port)

    assert reopened.applications["console"].identity == cluster.applications["console"].identity is not None


async def test_a_state_file_of_an_earlier_release_has_no_application(cluster: DevCluster) -> None:
    await start(cluster)
    path = cluster.directory / "dev.json"
    path.write_text(
        json.dumps({key: one for key, one in json.loads(path.read_text()).items() if key != "applications"})
    )

    assert application_lines(DevCluster.load(cluster.directory)) == []


async def test_it_inherits_no_variable_of_logcluster(cluster: DevCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("USER", "PASSWORD_FILE", "TOKEN_FILE", "CONSOLE_READ_ONLY", "TLS_CA_FILE"):
        monkeypatch.setenv(f"LOGCLUSTER_{name}", "of the caller")
    stand_in(monkeypatch, f"import os; print([name for name in os.environ if 'LOGCLUSTER' in name])\n{SERVER}")

    await start(cluster)

    assert (cluster.directory / "console.log").read_text().startswith("[]\n")


async def test_a_taken_port_is_a_warning(cluster: DevCluster, capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server((HOST, cluster.first_port + 8)):
        await start(cluster)

    warning = capsys.readouterr().err
    assert f"continuing without the console: port {cluster.first_port + 8} of {HOST} is in use" in warning
    assert f"logcluster console --port 0 --bootstrap {cluster.bootstrap}" in warning
    assert application_lines(cluster) == []


async def arguments_of_both(cluster: DevCluster) -> dict[str, list[str]]:
    spawn_applications(cluster, ["registry", "console"], ends_with_caller=False)
    await await_applications(cluster, timeout_ms=60_000, is_stopping=lambda: False)
    running = {name: one.identity.pid for name, one in cluster.applications.items() if one.identity}
    return {name: Path(f"/proc/{pid}/cmdline").read_text().split("\0") for name, pid in running.items()}


async def test_only_the_registry_gets_the_cluster_secret_and_the_console_gets_its_address(cluster: DevCluster) -> None:
    arguments = await arguments_of_both(cluster)

    secret = f"--password-file={cluster.directory}/cluster.secret"
    assert secret in arguments["registry"] and secret not in arguments["console"]
    assert f"http://{HOST}:{cluster.first_port + 7}" in arguments["console"]


async def test_the_console_is_not_pointed_at_a_stranger_on_the_port_of_the_registry(cluster: DevCluster) -> None:
    with socket.create_server((HOST, cluster.first_port + 7)):
        arguments = await arguments_of_both(cluster)

    assert list(arguments) == ["console"]
    assert "--registry-url" not in arguments["console"]


async def test_a_port_beyond_the_last_is_a_warning(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    await start(create(tmp_path, 65_530, 1))

    assert "its port would be 65538" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("program", "options", "reason"),
    [
        ("raise SystemExit('no templates')", {}, "no templates"),
        ("import signal; signal.pause()", {"timeout_ms": 1}, "did not respond within 0.001 s"),
        ("import signal; signal.pause()", {"is_stopping": True}, "interrupted"),
    ],
)
async def test_a_failed_start_is_a_warning_and_leaves_nothing(cluster, monkeypatch, capsys, program, options, reason):
    stand_in(monkeypatch, program)

    await start(cluster, **options)

    assert reason in capsys.readouterr().err
    assert applications.find_application(cluster.applications["console"].plan) is None
    assert application_lines(DevCluster.load(cluster.directory)) == []


async def test_it_is_killed_if_it_ignores_sigterm(cluster: DevCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    stand_in(monkeypatch, f"import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN)\n{SERVER}")
    await start(cluster)
    identity = cluster.applications["console"].identity
    monkeypatch.setattr(applications, "STOP_TIMEOUT_MS", 200)

    await cluster.stop_applications()

    assert not send_signal(identity, signal.SIGCONT)


def test_the_options_name_every_broker_and_a_certificate_only_if_one_is_required(tmp_path: Path) -> None:
    cluster = create(tmp_path, 20_000, 3)
    tls = ["tls.ca_file=/pki/ca.crt", "tls.cert_file=../tls.crt", "tls.key_file=/pki/tls.key"]
    plain = ["--bootstrap", f"{HOST}:20000,{HOST}:20010,{HOST}:20020"]

    assert client_options(cluster.plans, []) == plain
    assert client_options(cluster.plans, tls) == [*plain, "--tls-ca=/pki/ca.crt"]
    assert client_options(cluster.plans, [*tls, "tls.client_auth=required"])[3:] == [
        f"--tls-cert={tmp_path}/node-0/../tls.crt",
        "--tls-key=/pki/tls.key",
    ]


def test_commands_look_for_a_dev_cluster_without_the_packages_of_the_server() -> None:
    program = "import sys; sys.modules['msgspec'] = None; import logcluster.testing.devcluster.state"

    subprocess.run([sys.executable, "-c", program], check=True)
