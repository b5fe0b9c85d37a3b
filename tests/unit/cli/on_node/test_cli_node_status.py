"""`logcluster node status` against HTTP listeners that play the processes of a node."""

from __future__ import annotations

import json
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
import trustme
from typer.testing import CliRunner

from logcluster.cli.app import app
from logcluster.runtime.entropy import SystemEntropy
from logcluster.testing.devcluster.layout import free_ports

Serve = Callable[..., None]


@pytest.fixture
def port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> int:
    """The HTTP port of the configured node. That of its second process is free too."""
    while True:
        port = free_ports(1, SystemEntropy().stream("ports"))[0].http
        with socket.socket() as second:
            if second.connect_ex(("127.0.0.1", port + 10)):
                break
    (tmp_path / "node.toml").write_text(
        'cluster.id = "c"\nnode.id = 1\nquorum.voters = ["1@127.0.0.1:7071"]\ndata.dir = "/nowhere"\n'
        f'listeners = {{host = "0.0.0.0", advertised_host = "node-1", http_port = {port}}}\nsecurity.open = true\n'
    )
    monkeypatch.setenv("LOGCLUSTER_CONFIG", str(tmp_path / "node.toml"))
    return port


@pytest.fixture
def serve() -> Iterator[Serve]:
    def start(port: int, *reasons: str, node_id: int = 1, context: ssl.SSLContext | None = None) -> None:
        facts = {"node_id": node_id, "cluster_id": "c", "ready": not reasons, "state": "active", "reasons": reasons}

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response_only(503 if reasons else 200)
                self.end_headers()
                self.wfile.write(json.dumps(facts).encode())

        server = stack.enter_context(HTTPServer(("127.0.0.1", port), Handler))
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        stack.callback(server.shutdown)

    with ExitStack() as stack:
        yield start


def status(*options: str) -> tuple[int, str]:
    result = CliRunner().invoke(app, ["node", "status", "--timeout", "30s", *options])
    return result.exit_code, result.output


def test_a_ready_node(port: int, serve: Serve) -> None:
    serve(port)
    assert status() == (0, "node 1 is ready\n")


def test_an_unready_node_prints_its_reasons(port: int, serve: Serve) -> None:
    serve(port, "fenced by the active controller", "shutting down")
    assert status() == (5, "node 1 is not ready:\n  - fenced by the active controller\n  - shutting down\n")


def test_every_process_must_be_ready(port: int, serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOGCLUSTER_NODE_PROCESSES", "2")
    serve(port)
    code, output = status("-o", "json")
    report = json.loads(output)
    assert (code, report["ready"]) == (5, False)
    assert [(one["node_id"], one["state"]) for one in report["nodes"]] == [(1, "active"), (1001, "unreachable")]
    assert f"no response from 127.0.0.1:{port + 10}" in report["nodes"][1]["reasons"][0]

    serve(port + 10, node_id=1001)
    assert status() == (0, "node 1 is ready\nnode 1001 is ready\n")
    monkeypatch.setenv("LOGCLUSTER_NODE_PROCESS", "1")
    assert status() == (0, "node 1001 is ready\n")


def test_an_http_port_with_tls(port: int, serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"HTTP": "true", "CA_FILE": "ca", "CERT_FILE": "cert", "KEY_FILE": "key"}.items():
        monkeypatch.setenv(f"LOGCLUSTER_TLS_{name}", value)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert("node-1").configure_cert(context)
    serve(port, context=context)
    assert status() == (0, "node 1 is ready\n")


def test_another_node_on_the_port_does_not_count(port: int, serve: Serve) -> None:
    serve(port, node_id=2)
    assert status() == (5, f"node 1 is not ready:\n  - 127.0.0.1:{port} belongs to node 2 of cluster c\n")


def test_without_a_configuration_the_hint_names_the_option(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("LOGCLUSTER_CONFIG", raising=False)
    code, output = status()
    assert code == 2 and "node status --config" in output


def test_a_bootstrap_option_is_rejected_and_not_ignored(
    port: int, serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    serve(port)
    monkeypatch.setenv("LOGCLUSTER_BOOTSTRAP", "elsewhere:7070")
    assert [status()[0], status("--bootstrap", "other:7070")[0]] == [0, 2]


def test_the_command_does_not_load_grpc(port: int) -> None:
    command = [sys.executable, "-X", "importtime", "-m", "logcluster", "node", "status"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 5
    assert " grpc\n" not in done.stderr
