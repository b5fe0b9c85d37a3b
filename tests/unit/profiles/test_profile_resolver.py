"""Where commands and `connect` connect to, and as whom. Both ways in are asked the same questions."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import logcluster
import logcluster.sync
from logcluster.cli.connection import open_client, registry_url_of
from logcluster.cli.dev_profile import profile_conflict
from logcluster.cli.global_options import Settings, initial_settings, with_options, with_profile
from logcluster.client.profiles import arguments
from logcluster.client.profiles.resolver import name_profile
from logcluster.client.profiles.store import profiles_path
from logcluster.model.errors import BrokerNotAvailable, InvalidConfig, NotFound
from logcluster.testing.devcluster.cluster import NodeProcesses
from logcluster.testing.devcluster.layout import dev_ports
from logcluster.testing.devcluster.processes import ProcessState
from logcluster.testing.devcluster.state import DevCluster

PROD = {
    "bootstrap": "127.0.0.1:1,127.0.0.1:2",
    "registry_url": "https://127.0.0.1:3",
    "user": "alice",
    "password_file": "/keys/alice.pw",
    "ca": "/keys/ca.crt",
}
Way = Callable[..., dict[str, Any]]


def described(client: Any) -> dict[str, Any]:
    facts = {"bootstrap": ",".join(map(str, client._bootstrap)), "registry_url": client.registry_url}
    facts |= {"ca": client._tls and client._tls.ca_file, **client._identity}
    return {name: value for name, value in facts.items() if value is not None}


def settings_of(*path: str, values: dict[str, object] | None = None, **options: Any) -> Settings:
    return with_profile(with_options(initial_settings(), **options), path or ("topic", "ls"), values or {})


def by_command(**options: Any) -> dict[str, Any]:
    return described(open_client(settings_of(**options)))


def by_program(bootstrap: str = "", **options: Any) -> dict[str, Any]:
    return described(logcluster.connect(bootstrap, **options))


def by_blocking_program(bootstrap: str = "", **options: Any) -> dict[str, Any]:
    return described(logcluster.sync.connect(bootstrap, **options)._target)


@pytest.fixture(params=[by_command, by_program, by_blocking_program])
def way(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, prod: Path) -> Way:
    checked = arguments.credentials_of
    monkeypatch.setattr(arguments, "credentials_of", lambda **login: (checked(**login), login)[1])
    return request.param


def without(*names: str) -> dict[str, str]:
    return {name: value for name, value in PROD.items() if name not in names}


@pytest.mark.parametrize(
    ("variables", "options", "expected"),
    [
        ({}, {}, PROD),
        ({"BOOTSTRAP": "", "PROFILE": "", "USER": ""}, {}, PROD),
        ({}, {"bootstrap": "127.0.0.1:9"}, {"bootstrap": "127.0.0.1:9"}),
        ({}, {"bootstrap": "127.0.0.1:1"}, {"bootstrap": "127.0.0.1:1"}),
        ({"BOOTSTRAP": "127.0.0.1:9"}, {}, {"bootstrap": "127.0.0.1:9"}),
        ({"BOOTSTRAP": "127.0.0.1:9", "PROFILE": "prod"}, {}, {"bootstrap": "127.0.0.1:9"}),
        ({"BOOTSTRAP": "127.0.0.1:9", "TOKEN_FILE": "t"}, {"profile": "prod"}, PROD),
        ({"PROFILE": "staging"}, {"profile": "prod"}, PROD),
        ({}, {"profile": "prod", "bootstrap": "127.0.0.1:2"}, PROD | {"bootstrap": "127.0.0.1:2"}),
        ({"TLS_CA_FILE": "other"}, {}, PROD | {"ca": "other"}),
        ({"PASSWORD_FILE": "new"}, {}, PROD | {"password_file": "new"}),
        ({"PASSWORD_FILE": "new"}, {"password_file": "newer"}, PROD | {"password_file": "newer"}),
        ({"TOKEN_FILE": "t"}, {}, without("user", "password_file") | {"token_file": "t"}),
        ({"TOKEN_FILE": "t"}, {"user": "bob", "password_file": "b"}, PROD | {"user": "bob", "password_file": "b"}),
        ({}, {"user": "alice"}, PROD),
        ({}, {"tls": False}, without("ca")),
        ({}, {"tls": True}, PROD),
        ({}, {"registry_url": "https://127.0.0.1:3/"}, PROD),
        (
            {"REGISTRY_URL": "http://127.0.0.1:8/", "PASSWORD_FILE": "new"},
            {},
            PROD | {"registry_url": "http://127.0.0.1:8", "password_file": "new"},
        ),
    ],
)
def test_precedence(way: Way, monkeypatch: pytest.MonkeyPatch, variables, options, expected) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(f"LOGCLUSTER_{name}", value)
    assert way(**options) == expected


def test_a_relative_path_in_the_file_starts_at_the_file(way: Way, prod: Path, monkeypatch) -> None:
    monkeypatch.setenv("LOGCLUSTER_PROFILE", "staging")
    assert way() == {"bootstrap": "127.0.0.1:4", "token_file": str(prod.parent / "token")}


def test_credentials_of_a_profile_go_to_no_other_address(way: Way, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(InvalidConfig, match="is not an address of profile prod"):
        way(profile="prod", bootstrap="127.0.0.1:1,127.0.0.1:9")
    with pytest.raises(InvalidConfig, match="is not the schema registry of profile prod"):
        way(registry_url="http://127.0.0.1:9")
    monkeypatch.setenv("LOGCLUSTER_REGISTRY_URL", "http://127.0.0.1:9")
    with pytest.raises(InvalidConfig, match="is not the schema registry of profile staging"):
        way(profile="staging")


def test_an_unknown_profile_is_an_error_and_not_the_default(way: Way, prod: Path, monkeypatch) -> None:
    with pytest.raises(NotFound, match="'prd' does not exist") as caught:
        way(profile="prd")
    assert caught.value.hint == "choose one of prod, staging, local"
    with pytest.raises(NotFound):
        way(profile="")
    prod.write_text('current = "gone"')
    with pytest.raises(NotFound, match="which is the current one"):
        way()
    prod.unlink()
    monkeypatch.setenv("LOGCLUSTER_PROFILE", "prod")
    with pytest.raises(NotFound, match="which LOGCLUSTER_PROFILE names"):
        way()


def test_a_damaged_file_stops_only_those_who_need_it(way: Way, prod: Path) -> None:
    prod.write_text("[profiles.prod")
    with pytest.raises(InvalidConfig, match=f"{prod}: it is not valid TOML"):
        way()
    assert way(bootstrap="127.0.0.1:9") == {"bootstrap": "127.0.0.1:9"}


@pytest.mark.parametrize("variable", ["LOGCLUSTER_CONFIG", "LOGCLUSTER_SECURITY_SECRET_FILE"])
def test_the_current_profile_does_not_apply_inside_a_node(way: Way, monkeypatch, variable: str) -> None:
    monkeypatch.setenv(variable, "missing")
    assert way()["bootstrap"] == "127.0.0.1:7070"
    assert way(profile="prod") == PROD


def test_a_named_profile_does_not_get_the_secret_of_the_node(prod: Path, monkeypatch) -> None:
    monkeypatch.setenv("LOGCLUSTER_SECURITY_SECRET_FILE", str(prod))
    assert open_client(settings_of())._identity is not None
    assert open_client(settings_of(profile="local"))._identity is None


@pytest.mark.parametrize(
    ("path", "values"),
    [
        ("dev up", {}),
        ("serve", {}),
        ("node status", {}),
        ("bench all", {}),
        ("kubernetes shrink", {}),
        ("debug dump-segment", {}),
        ("doctor", {"config": Path("node.toml")}),
        ("broker drain", {"is_self": True}),
    ],
)
def test_commands_with_a_cluster_of_their_own_ignore_the_file(prod: Path, path: str, values) -> None:
    prod.write_text("damaged")
    assert settings_of(*path.split(), values=values) == Settings()


def test_bench_takes_a_profile_that_is_named(prod: Path) -> None:
    assert settings_of("bench", "all", profile="prod").bootstrap == PROD["bootstrap"]


def test_another_user_or_none_does_not_get_the_password(prod: Path) -> None:
    assert (settings_of(user="bob").user, settings_of(user="bob").password_file) == ("bob", None)
    assert (settings_of(anonymous=True).user, settings_of(anonymous=True).password_file) == (None, None)
    with pytest.raises(InvalidConfig, match="requires exactly one of"):
        logcluster.connect(user="bob")


def test_a_program_with_an_address_ignores_the_variables(prod: Path, monkeypatch) -> None:
    for name in ("USER", "TLS_CA_FILE", "REGISTRY_URL", "PROFILE", "BOOTSTRAP"):
        monkeypatch.setenv(f"LOGCLUSTER_{name}", "x")
    client = logcluster.connect("127.0.0.1:9")
    assert (client._identity, client._tls, client.registry_url) == (None, None, None)


def test_only_the_default_address_has_the_default_registry(prod: Path) -> None:
    assert logcluster.connect(profile="local").registry_url == "http://127.0.0.1:7077"
    assert logcluster.connect(profile="staging").registry_url is None
    assert logcluster.connect(registry_url="").registry_url is None


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"USER": "bob"}, "user 'bob' from LOGCLUSTER_USER has no password"),
        ({"PASSWORD_FILE": "f"}, "LOGCLUSTER_PASSWORD_FILE is set without a user"),
        ({"USER": "bob", "TOKEN_FILE": "t"}, "both LOGCLUSTER_USER and LOGCLUSTER_TOKEN_FILE"),
        ({"BOOTSTRAP": "host"}, "LOGCLUSTER_BOOTSTRAP: 'host' is not HOST:PORT"),
        ({"BOOTSTRAP": ","}, "LOGCLUSTER_BOOTSTRAP: there is no address"),
        ({"REGISTRY_URL": "host:1"}, "LOGCLUSTER_REGISTRY_URL: 'host:1' is not a URL"),
    ],
)
def test_a_bad_variable_is_named(monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], message: str) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(f"LOGCLUSTER_{name}", value)
    with pytest.raises(InvalidConfig, match=message):
        logcluster.connect()


async def test_a_connection_error_names_the_profile(prod: Path) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        prod.write_text(f'current = "p"\n[profiles.p]\nbootstrap = "127.0.0.1:{closed.getsockname()[1]}"')
        with pytest.raises(BrokerNotAvailable, match=r"; using profile p\b") as caught:
            async with logcluster.connect(connect_timeout_ms=50):
                pass
    assert caught.value.facts["profile"] == "p"


def test_where_the_file_is(monkeypatch: pytest.MonkeyPatch) -> None:
    assert profiles_path({"HOME": "/h"}) == Path("/h/.config/logcluster/profiles.toml")
    assert profiles_path({"HOME": "/h", "XDG_CONFIG_HOME": "relative"}) == Path("/h/.config/logcluster/profiles.toml")
    assert profiles_path({"HOME": "/h", "XDG_CONFIG_HOME": "/x"}) == Path("/x/logcluster/profiles.toml")
    monkeypatch.setattr(os.path, "expanduser", lambda path: path)  # a user id without a home
    monkeypatch.delenv("LOGCLUSTER_PROFILES_FILE")
    for variable in ("HOME", "XDG_CONFIG_HOME"):
        monkeypatch.delenv(variable, raising=False)
    assert profiles_path(os.environ) is None
    assert settings_of() == Settings()


def test_commands_find_the_registry_of_the_running_dev_cluster(tmp_path: Path, monkeypatch) -> None:
    DevCluster.create(tmp_path / "dev", cluster_id="c", host="127.0.0.1", ports=dev_ports(9000, 2)).save()
    assert registry_url_of(settings_of(bootstrap="127.0.0.1:9010")) is None
    monkeypatch.setattr(NodeProcesses, "state", lambda *_: ProcessState.RUNNING)
    assert open_client(settings_of(bootstrap="127.0.0.1:9010")).registry_url == "http://127.0.0.1:9007"
    assert registry_url_of(settings_of(bootstrap="127.0.0.1:9010,127.0.0.1:9")) is None
    assert registry_url_of(settings_of(bootstrap="127.0.0.1:9010", registry_url="http://a")) == "http://a"


def test_dev_notices_a_profile_that_points_elsewhere(prod: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "use profile prod" in str(profile_conflict("127.0.0.1:9000"))
    assert profile_conflict("127.0.0.1:1,127.0.0.1:2,127.0.0.1:5") is None
    monkeypatch.setenv("LOGCLUSTER_PROFILE", "local")
    assert profile_conflict("127.0.0.1:9000") is None
    prod.write_text("damaged")
    assert "cannot use the profiles" in str(profile_conflict("127.0.0.1:9000"))


@pytest.mark.parametrize("profile", [None, "prod"])
def test_missing_credentials_are_explained_once_if_no_profile_applies(profile: str | None) -> None:
    error = logcluster.ClusterAuthorizationFailed("any words", reason="no_credentials")
    for _ in range(2):  # by the client, and by the command
        name_profile(error, profile)
    assert error.hint.count("the current profile's login is ignored") == (profile is None)
