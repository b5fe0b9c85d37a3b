"""`serve --check` names what is wrong with a configuration on this machine, and leaves the machine as it is."""

from __future__ import annotations

import fcntl
import json
import random
import resource
import socket
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from typer.testing import CliRunner

from logcluster.cli.app import app
from logcluster.storage.log_directory import identify_directory
from logcluster.storage.posix_filesystem import PosixFilesystem
from logcluster.testing.devcluster.layout import NodePlan, free_ports, plan_nodes, write_configs
from tests.support.cluster.certificate_files import Files


@pytest.fixture
def node(tmp_path: Path) -> NodePlan:
    """A node that could be started."""
    plans = plan_nodes(tmp_path, free_ports(1, random.Random(str(tmp_path))))
    write_configs(plans, cluster_id="c")
    return plans[0]


def check(node: NodePlan, *arguments: str) -> tuple[int, dict[str, object]]:
    shown = CliRunner().invoke(
        app, ["serve", "--check", "--config", str(node.config_path), "-o", "json", *arguments], env={"HOSTNAME": "x-0"}
    )
    return shown.exit_code, json.loads(shown.stdout)


def mistakes(told: dict[str, object]) -> list[str]:
    return [row["found"] for row in told["checks"] if row["status"] == "failed"]  # type: ignore[attr-defined]


def test_good_configuration_is_valid_and_nothing_is_made(node: NodePlan) -> None:
    exit_code, told = check(node)

    assert (exit_code, told["valid"], mistakes(told)) == (0, True, [])
    assert not node.data_directory.exists()
    text = CliRunner().invoke(app, ["serve", "--check", "--config", str(node.config_path)])
    assert text.stdout.splitlines()[-1] == f"{node.config_path} is valid: node 0 (controller, broker) of c"


def test_all_mistakes_are_named_at_once(node: NodePlan, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    resolve = socket.getaddrinfo

    def without_network(host: str, *arguments: object, **options: object) -> object:
        if host == "no-such-host.invalid":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(host, *arguments, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(socket, "getaddrinfo", without_network)
    identify_directory_of(node, cluster_id="another", node_id=0)
    with socket.create_server((node.host, node.ports.http)):
        exit_code, told = check(
            node,
            "--set=brokker.rack=a",
            "--set=broker.session_timeout_ms=0",
            "--set=tls.cert_file=/nowhere/a.crt",
            f"--set=tls.key_file={tmp_path}",
            f"--set=tls.ca_file={node.config_path}",
            f'--set=quorum.voters=["0@{node.lane_endpoint}", "1@no-such-host.invalid:7071"]',
        )

    assert exit_code == 2
    assert told["valid"] is False
    found = "\n".join(mistakes(told))
    assert told["failed"] == len(mistakes(told)) == 7
    assert "section [brokker] is unknown" in found
    assert "broker.session_timeout_ms = 0: must be a whole number of milliseconds (1 to 86400000)" in found
    assert f"{node.data_directory} belongs to cluster another, but this node is configured for cluster c" in found
    assert f"listeners.http_port: {node.host}:{node.ports.http} is in use by another process" in found
    assert "tls.cert_file: cannot read /nowhere/a.crt: No such file or directory" in found
    assert f"tls.key_file: cannot read {tmp_path}: Is a directory" in found
    assert "quorum.voters: no-such-host.invalid does not resolve" in found


def identify_directory_of(node: NodePlan, *, cluster_id: str, node_id: int) -> None:
    node.data_directory.mkdir()
    identify_directory(PosixFilesystem(), str(node.data_directory), cluster_id, node_id, lambda: b"x" * 16)


def test_directory_of_another_node_is_a_mistake(node: NodePlan) -> None:
    identify_directory_of(node, cluster_id="c", node_id=4)

    assert mistakes(check(node)[1]) == [f"{node.data_directory} belongs to node 4, but this is node 0"]


def test_ports_of_the_node_that_runs_are_no_mistake(node: NodePlan) -> None:
    identify_directory_of(node, cluster_id="c", node_id=0)
    with (node.data_directory / "lock").open("w") as lock, socket.create_server((node.host, node.ports.grpc)):
        fcntl.flock(lock, fcntl.LOCK_EX)
        exit_code, told = check(node)

    assert (exit_code, mistakes(told)) == (0, [])


def test_voter_entry_that_does_not_fit_the_lane_port_is_a_warning(node: NodePlan) -> None:
    exit_code, told = check(node, '--set=quorum.voters=["0@127.0.0.1:1"]')

    assert (exit_code, told["warnings"] >= 1) == (0, True)  # type: ignore[operator]
    assert any("quorum.voters lists this node as 127.0.0.1:1" in row["found"] for row in told["checks"])  # type: ignore[attr-defined]


def test_text_says_what_to_do(node: NodePlan) -> None:
    shown = CliRunner().invoke(
        app, ["serve", "--check", "--config", str(node.config_path), "--set", "node.rollen=broker"]
    )

    assert shown.exit_code == 2
    assert shown.stdout.splitlines()[:2] == ["error: node.rollen is unknown", "  next: did you mean node.roles?"]
    assert shown.stdout.splitlines()[-1].startswith(f"{node.config_path}: 1 error")


def test_too_few_open_files_are_a_warning(node: NodePlan, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1_024, 4_096))

    exit_code, told = check(node)

    assert (exit_code, told["warnings"]) == (0, 2)  # the data directory does not exist yet, either
    text = CliRunner().invoke(app, ["serve", "--check", "--config", str(node.config_path)]).stdout
    assert "warning: the node has an open file limit of 4,096 but needs 72,769 to fill every port" in text


def test_each_of_several_processes_is_looked_at(node: NodePlan) -> None:
    (taken,) = free_ports(1, random.Random("taken"))
    first = taken.grpc - 10
    ports = [f"--set=listeners.{key}={first + number}" for number, key in enumerate(("grpc_port", "lane_port"))]
    ports += [f"--set=listeners.http_port={first + 2}", "--set=listeners.kafka_port=0", "--set=node.processes=2"]
    assert check(node, *ports)[0] == 0
    with socket.create_server((node.host, taken.grpc)):
        exit_code, told = check(node, *ports)
    assert exit_code == 2
    assert [f"{node.host}:{taken.grpc} is in use" in found for found in mistakes(told)] == [True]


def test_data_of_a_broker_that_is_not_started_any_more_is_a_warning(node: NodePlan) -> None:
    left = node.data_directory / "broker-1000"
    left.mkdir(parents=True)
    identify_directory(PosixFilesystem(), str(left), "c", 1000, lambda: b"d" * 16)
    for processes, count in ((2, 0), (1, 1)):
        exit_code, told = check(node, f"--set=node.processes={processes}")
        warnings = [row for row in told["checks"] if row["status"] == "warning"]  # type: ignore[attr-defined]
        assert exit_code == 0
        assert sum("does not start" in row["found"] for row in warnings) == count


def test_an_event_loop_that_is_not_installed_is_a_mistake(node: NodePlan, monkeypatch: pytest.MonkeyPatch) -> None:
    assert check(node, "--set", "node.event_loop=uvloop")[0] == 0
    monkeypatch.setitem(sys.modules, "uvloop", None)
    exit_code, told = check(node, "--set", "node.event_loop=uvloop")
    assert (exit_code, mistakes(told)) == (2, ["node.event_loop is uvloop, which is not installed"])
    assert check(node, "--set", "node.event_loop=auto")[0] == 0


def test_tls_files_that_are_not_set_are_not_read(node: NodePlan) -> None:
    _, told = check(node, f"--set=tls.cert_file={node.config_path}")
    assert mistakes(told) == ["tls.cert_file is set, but tls.key_file and tls.ca_file are not"]


@pytest.mark.parametrize(
    ("name", "host", "is_covered"),
    [
        ("127.0.0.1", "127.0.0.1", True),
        ("localhost", "127.0.0.1", False),
        ("localhost", "LOCALHOST", True),
        ("*.example.net", "a.example.net", True),
        ("*.example.net", "a.b.example.net", False),
    ],
)
def test_certificate_must_cover_the_advertised_host(node, tmp_path, monkeypatch, name, host, is_covered) -> None:
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest, **options: resolve("127.0.0.1", *rest, **options))
    certificate, key = Files(tmp_path).issue("node", name)
    files = {"cert_file": certificate, "key_file": key, "ca_file": certificate}
    settings = [f"--set=tls.{setting}={path}" for setting, path in files.items()]
    exit_code, told = check(node, *settings, f"--set=listeners.advertised_host={host}")

    warnings = [row for row in told["checks"] if f"does not cover the advertised host {host}" in row["found"]]
    assert exit_code == 0
    assert [row["status"] for row in warnings] == ([] if is_covered else ["warning"])


def warnings_of(told) -> str:
    return "\n".join(row["found"] for row in told["checks"] if row["status"] == "warning")


def test_the_external_ports_certificate_and_logins_are_checked(node: NodePlan, tmp_path: Path) -> None:
    certificate, key = Files(tmp_path).issue("node", node.host)
    files = {"cert_file": certificate, "key_file": key, "ca_file": certificate}
    settings = [f"--set=tls.{setting}={path}" for setting, path in files.items()]
    settings += [
        f"--set=external.{kind}_port={node.ports.sqs + step}" for step, kind in enumerate(("grpc", "kafka"), 1)
    ]
    with socket.create_server((node.host, 0)) as taken:
        settings += ["--set=external.host=outside.example", f"--set=external.lane_port={taken.getsockname()[1]}"]
        _, told = check(node, *settings)
        _, without_secret = check(node, *settings, '--set=security.secret_file=""')

    assert [found.partition(":")[0] for found in mistakes(told)] == ["external.lane_port"]
    assert "does not cover the external host outside.example" in warnings_of(told)
    assert "users cannot be created" not in warnings_of(told)
    assert "users cannot be created" in warnings_of(without_secret)


def test_an_advertised_address_that_contradicts_the_voters_is_a_warning(node: NodePlan, monkeypatch) -> None:
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest, **options: resolve("127.0.0.1", *rest, **options))
    port = node.ports.lane
    voters = f'--set=quorum.voters=["0@a.example:{port}", "1@b.example:{port}"]'

    def warnings(host: str) -> str:
        return warnings_of(check(node, voters, f"--set=listeners.advertised_host={host}")[1])

    assert "advertises localhost, which the voters on other machines cannot reach" in warnings("localhost")
    assert f"node.id is 0, but quorum.voters lists this node's address b.example:{port} as node 1" in warnings(
        "b.example"
    )
    assert "voters" not in warnings("a.example")
    assert "voters" not in warnings_of(check(node)[1])


@pytest.mark.parametrize(("client_auth", "is_warned"), [("required", True), ("none", False)])
def test_a_server_only_certificate_is_a_warning_with_mutual_tls(node, tmp_path, client_auth, is_warned) -> None:
    certificate, key_file = Files(tmp_path).issue("node", node.host)
    issued = x509.load_pem_x509_certificate(certificate.read_bytes())
    key = serialization.load_pem_private_key(key_file.read_bytes(), None)
    builder = x509.CertificateBuilder(
        issued.subject,
        issued.subject,
        key.public_key(),
        1,
        datetime(2000, 1, 1, tzinfo=UTC),
        datetime(2999, 1, 1, tzinfo=UTC),
    ).add_extension(x509.ExtendedKeyUsage([x509.oid.ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    certificate.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    files = {"cert_file": certificate, "key_file": key_file, "ca_file": certificate, "client_auth": client_auth}

    _, told = check(node, *(f"--set=tls.{setting}={value}" for setting, value in files.items()))
    assert ("lacks the extended key usage clientAuth" in warnings_of(told)) is is_warned
