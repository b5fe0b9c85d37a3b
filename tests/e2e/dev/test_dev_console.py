"""The console that `logcluster dev up` starts."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from e2e_support import ROOT, run_cli
from support.cluster.certificate_files import Files
from support.cluster.ports import free_base_port
from support.console_visitor import Visitor

from logcluster.testing.devcluster.processes import ProcessIdentity, ProcessState, state_of

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path / "dev"
    run_cli("dev", "down", "--purge", "--data", str(tmp_path / "dev"))


def cli(*words: object, standard_input: bytes = b"") -> str:
    finished = run_cli(*map(str, words), standard_input=standard_input, timeout_s=200)
    assert finished.returncode == 0, finished.stdout + finished.stderr
    return finished.stdout


def console_of(directory: Path) -> ProcessIdentity:
    return ProcessIdentity(**json.loads((directory / "dev.json").read_text())["applications"]["console"])


def test_it_shows_the_cluster_without_the_first_broker_and_ends_with_it(directory: Path) -> None:
    port = free_base_port()
    up = json.loads(cli("dev", "up", "--detach", "--port", port, "--data", directory, "-o", "json"))
    assert up["console_url"] == f"http://127.0.0.1:{port + 8}"
    assert f"console: {up['console_url']}" in cli("dev", "status", "--data", directory)
    console, visitor = console_of(directory), Visitor(up["console_url"])

    cli("dev", "kill", 0, "--data", directory)
    cli("topic", "create", "made-later", "-r", 2, "--bootstrap", up["bootstrap_servers"])
    cli("produce", "made-later", "--bootstrap", up["bootstrap_servers"], standard_input=b"a-late-record\n")
    visitor.wait_for("/topics/made-later/messages", "a-late-record")
    assert "{" in visitor.page("/static/console.css")

    cli("dev", "down", "--purge", "--data", directory)
    assert state_of(console) is ProcessState.STOPPED
    assert [path.name for path in directory.iterdir()] == ["dev.lock"]


@pytest.mark.long
def test_a_restart_replaces_a_console_that_outlived_its_brokers(directory: Path) -> None:
    up = ("dev", "up", "-n", 1, "--detach", "--port", free_base_port(), "--data", directory)
    cli(*up)
    first = console_of(directory)
    cli("dev", "kill", 0, "--data", directory)

    assert "console: http://" in cli(*up)
    second = console_of(directory)
    assert state_of(first) is ProcessState.STOPPED

    cli("dev", "kill", 0, "--data", directory)
    assert json.loads(cli(*up, "--no-console", "-o", "json"))["console_url"] is None
    assert state_of(second) is ProcessState.STOPPED


@pytest.mark.parametrize("number", [pytest.param(signal.SIGINT, marks=pytest.mark.long), signal.SIGKILL])
def test_it_ends_with_a_foreground_command(directory: Path, number: signal.Signals) -> None:
    command = [sys.executable, "-m", "logcluster", "dev", "up", "-n", "1", "--port", str(free_base_port())]
    with subprocess.Popen([*command, "--data", directory], cwd=ROOT, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert any(b"stop: Ctrl-C" in line for line in process.stdout)
        console = console_of(directory)
        assert state_of(console) is ProcessState.RUNNING
        process.send_signal(number)
        process.wait(timeout=100)

    deadline_s = time.monotonic() + 60
    while state_of(console) is not ProcessState.STOPPED:
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


@pytest.mark.long
def test_with_mutual_tls_a_visitor_has_the_rights_of_the_user_and_not_those_of_the_node_certificate(
    directory: Path, tmp_path: Path
) -> None:
    files, port = Files(tmp_path / "pki"), free_base_port()
    certificate, key = files.issue("node", "127.0.0.1")
    subject = json.loads(cli("certificate", "principal", certificate, "-o", "json"))["subject"]
    settings = {"ca_file": "../../pki/ca.crt", "cert_file": certificate, "key_file": key, "client_auth": "required"}
    settings["node_subjects"] = json.dumps([subject])
    overrides = [f"--set=tls.{name}={value}" for name, value in settings.items()]
    cli("dev", "up", "-n", 1, "--detach", "--port", port, "--data", directory, *overrides)
    node = ("--bootstrap", f"127.0.0.1:{port}", "--tls-ca", files.ca_file, "--tls-cert", certificate, "--tls-key", key)
    password = tmp_path / "password"
    password.write_text("a long enough password")
    visitor = Visitor(f"http://127.0.0.1:{port + 8}")
    for topic in ("granted", "withheld"):
        cli("topic", "create", topic, "-r", 1, *node)
        cli("produce", topic, *node, standard_input=b"a-private-record\n")
    visitor.wait_for("/topics/withheld/messages", "a-private-record")

    for user in ("admin", "guest"):
        cli("user", "create", user, "--new-password-file", password, *node)
    cli("acl", "add", "guest", "--operation", "read", "--topic", "granted", *node)
    visitor.log_in("guest", password.read_text())

    visitor.wait_for("/topics/granted/messages", "a-private-record")
    assert "a-private-record" not in visitor.page("/topics/withheld/messages")
