"""In a node's container, commands authenticate with the cluster secret, but only towards that node."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

import pytest
import typer

import logcluster
from logcluster.cli.connection import open_client
from logcluster.cli.global_options import Settings, initial_settings, with_options
from logcluster.cli.passwords import split_new_password_file
from logcluster.cli.top.login import pages_for
from logcluster.model.tls import Tls

NEW, OLD = "n" * 32, "o" * 32
NODE = """
cluster.id = "c"
node.id = 1
quorum.voters = ["1@127.0.0.1:7071"]
data.dir = "/nowhere"
listeners = {host = "0.0.0.0", advertised_host = "pod-1.streams.svc"}
"""


@pytest.fixture(autouse=True)
def secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The environment of a pod. `logcluster.connect` returns its arguments."""
    (tmp_path / "node.toml").write_text(NODE)
    (tmp_path / "secret").write_text(f"{NEW}\n{OLD}\n")
    monkeypatch.setenv("LOGCLUSTER_CONFIG", str(tmp_path / "node.toml"))
    monkeypatch.setenv("LOGCLUSTER_SECURITY_SECRET_FILE", str(tmp_path / "secret"))
    monkeypatch.setenv("LOGCLUSTER_DEV_DIR", str(tmp_path / "dev"))
    monkeypatch.setattr(logcluster, "connect", lambda bootstrap, **options: {"bootstrap": bootstrap, **options})
    return tmp_path / "secret"


def connection(settings: Settings | None = None, **options: Any) -> Any:
    return open_client(settings or with_options(initial_settings(), **options))


def with_node_certificate(monkeypatch: pytest.MonkeyPatch) -> None:
    for kind in ("CA", "CERT", "KEY"):
        monkeypatch.setenv(f"LOGCLUSTER_TLS_{kind}_FILE", kind.lower())


def test_a_command_without_options_authenticates_as_the_node(secret: Path) -> None:
    opened = connection()
    assert (opened["bootstrap"], opened["user"], opened["password_file"]) == ("127.0.0.1:7070", "__node", str(secret))


def test_pages_are_fetched_with_the_first_secret() -> None:
    header = pages_for(initial_settings())._authorization()
    assert base64.b64decode(header.removeprefix("Basic ")).decode() == f"__node:{NEW}"


@pytest.mark.parametrize("address", ["127.0.0.1:7070", "localhost:7070", "pod-1.streams.svc:7070,[::1]:7070"])
def test_the_secret_is_used_for_the_nodes_own_addresses(address: str) -> None:
    opened = connection(bootstrap=address)
    assert (opened["bootstrap"], opened["user"]) == (address, "__node")


@pytest.mark.parametrize("address", ["other.example:7070", "127.0.0.1:7080", "127.0.0.1:7070,other.example:7070"])
def test_the_secret_is_not_used_for_other_addresses(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "user" not in connection(bootstrap=address)
    monkeypatch.setenv("LOGCLUSTER_BOOTSTRAP", address)
    assert "user" not in connection()
    assert pages_for(initial_settings())._authorization() == ""


@pytest.mark.parametrize(("process", "ports"), [("0", (7070, 7080)), ("1", (7080, 7070))])
def test_each_container_of_a_pod_tries_its_own_broker_first(
    process: str, ports: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LOGCLUSTER_NODE_PROCESSES", "2")
    monkeypatch.setenv("LOGCLUSTER_NODE_PROCESS", process)
    assert connection()["bootstrap"] == ",".join(f"127.0.0.1:{port}" for port in ports)
    assert [connection(bootstrap=f"localhost:{port}")["user"] for port in ports] == ["__node", "__node"]


def test_explicit_credentials_win(monkeypatch: pytest.MonkeyPatch) -> None:
    assert connection(user="alice", password_file="a.pw")["user"] == "alice"
    assert "user" not in connection(token_file="token")
    assert "user" not in connection(tls_cert="a.crt", tls_key="a.key")
    monkeypatch.setenv("LOGCLUSTER_TOKEN_FILE", "token")
    assert "user" not in connection()


def test_the_nodes_certificate_is_not_an_explicit_one(monkeypatch: pytest.MonkeyPatch) -> None:
    with_node_certificate(monkeypatch)
    opened = connection()
    assert (opened["bootstrap"], opened["user"]) == ("pod-1.streams.svc:7070", "__node")
    assert opened["tls"] == Tls(ca_file="ca", cert_file="cert", key_file="key")
    assert connection(tls=False)["tls"] is False


def test_anonymous_drops_all_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "user" not in connection(anonymous=True)
    monkeypatch.setenv("LOGCLUSTER_USER", "alice")
    anonymous = with_options(initial_settings(), anonymous=True)
    assert "user" not in connection(anonymous)
    assert connection(with_options(anonymous, user="bob", password_file="b.pw"))["user"] == "bob"
    with pytest.raises(typer.BadParameter, match="--anonymous cannot be combined"):
        with_options(Settings(), anonymous=True, user="alice")


def test_a_new_users_password_file_does_not_replace_the_secret(secret: Path) -> None:
    settings, new = split_new_password_file(with_options(initial_settings(), password_file="new.pw"), None)
    assert (new, connection(settings)["password_file"]) == ("new.pw", str(secret))


def test_a_missing_secret_leaves_the_command_anonymous(secret: Path) -> None:
    secret.unlink()
    assert "user" not in connection()


@pytest.mark.parametrize("text", ["", "not toml"])
def test_without_a_valid_configuration_only_the_default_address_is_trusted(text: str, tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text(text)
    assert connection()["user"] == connection(bootstrap="127.0.0.1:7070")["user"] == "__node"
    assert "user" not in connection(bootstrap="pod-1.streams.svc:7070")
