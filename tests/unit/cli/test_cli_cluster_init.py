"""`cluster init` writes private files that nodes accept, and changes its folder completely or not at all."""

from __future__ import annotations

import errno
import json
import os
import shlex
import shutil
from pathlib import Path

import pytest
from cryptography import x509
from typer.testing import CliRunner, Result

from logcluster.cli.app import app
from logcluster.client.profiles.resolver import resolve
from logcluster.client.profiles.settings import ConnectionSettings
from logcluster.config import load
from logcluster.config.node import NodeConfig
from logcluster.config.sections import TlsSection
from logcluster.rpc.certificate_names import host_names
from logcluster.rpc.cluster_secret import read_secrets
from logcluster.rpc.node_tls import load_tls

FOLDER = Path("cluster")
UNIT = Path(__file__).parents[3] / "deploy" / "systemd" / "logcluster.service"


@pytest.fixture(autouse=True)
def workstation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def cluster(line: str, *, exit_code: int = 0) -> Result:
    result = CliRunner().invoke(app, ["cluster", *shlex.split(line)], catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result


def config_of(host: str) -> NodeConfig:
    return load(FOLDER / "nodes" / host / "node.toml", environment={})


def names_of(host: str) -> list[str]:
    """The names in a node's certificate, which must belong to its key and to the cluster's CA."""
    tls = FOLDER / "nodes" / host / "tls"
    files = TlsSection(cert_file=str(tls / "tls.crt"), key_file=str(tls / "tls.key"), ca_file=str(tls / "ca.crt"))
    contents = load_tls(files).contents
    assert contents.authorities == (FOLDER / "ca.crt").read_bytes()
    certificate, authority = map(x509.load_pem_x509_certificate, (contents.certificate, contents.authorities))
    certificate.verify_directly_issued_by(authority)
    return sorted(host_names(contents.certificate))


def everything() -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


@pytest.mark.parametrize(("count", "voters"), [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (6, 5), (7, 5)])
def test_an_odd_number_of_closed_nodes_vote(count: int, voters: int) -> None:
    hosts = [f"h{number}.example.net" for number in range(count)]
    result = cluster(f"init {' '.join(hosts)}")

    configs = [config_of(host) for host in hosts]
    assert [config.node.id for config in configs] == list(range(count))
    assert len({(config.cluster.id, config.quorum.voters) for config in configs}) == 1
    assert [endpoint.host for endpoint in configs[0].voter_endpoints().values()] == hosts[:voters]
    assert [config.quorum.standby for config in configs] == [number >= voters for number in range(count)]
    assert all(one.is_broker and one.tls.is_on and one.security.require_authentication for one in configs)
    assert ("needs three machines" in result.stderr) == (count < 3)


@pytest.mark.parametrize(
    ("arguments", "host", "listens_on"),
    [
        ("Node.Example.net.", "node.example.net", "0.0.0.0"),
        ("node --ipv6", "node", "::"),
        ("10.0.0.1", "10.0.0.1", "0.0.0.0"),
        ("[FD00:0::1]", "fd00::1", "::"),
        ("127.0.0.2", "127.0.0.2", "127.0.0.2"),
        (f"{'a' * 63}.{'b' * 63}.net", f"{'a' * 63}.{'b' * 63}.net", "0.0.0.0"),
    ],
)
def test_a_host_is_a_name_or_an_address(arguments: str, host: str, listens_on: str) -> None:
    cluster(f"init {arguments}")

    config = config_of(host)
    assert (config.listeners.advertised_host, config.listeners.host) == (host, listens_on)
    assert config.voter_endpoints()[0].host == host
    assert names_of(host) == [host]


def test_everything_is_private_and_a_node_gets_only_its_own_secrets() -> None:
    mask = os.umask(0)
    try:
        shown = cluster("init a b").output + cluster("init --add c").output + cluster("init --renew").output
    finally:
        os.umask(mask)

    assert [path for path in Path().rglob("*") if path.stat().st_mode & 0o077] == []
    files = everything()
    for name in ("ca.key", "admin.password", "nodes/a/tls/tls.key"):
        assert [path for path, content in files.items() if files[FOLDER / name] in content] == [FOLDER / name]
    (secret,) = {read_secrets(path) for path in FOLDER.rglob("cluster.secret")}
    assert secret[0] not in shown and (FOLDER / "admin.password").read_text().strip() not in shown
    assert files[FOLDER / "nodes/c/logcluster.service"] == UNIT.read_bytes()


def test_the_printed_profile_logs_in_as_the_administrator_after_a_move() -> None:
    told = json.loads(cluster("init a fd00::2 --dir 'my files/new' --id prod -o json").stdout)
    assert shlex.split(told["next"][1]) == [
        "export",
        f"LOGCLUSTER_PROFILES_FILE={Path.cwd()}/my files/new/profiles.toml",
    ]
    assert "--dir 'my files/new'" in told["next"][0]
    moved = Path("my files/new").rename("moved").absolute()

    found, name = resolve(ConnectionSettings(), {"LOGCLUSTER_PROFILES_FILE": str(moved / "profiles.toml")})

    assert (name, found.bootstrap, found.user) == ("prod", "a:7070,[fd00::2]:7070", "admin")
    assert (found.password_file, found.tls_ca) == (str(moved / "admin.password"), str(moved / "ca.crt"))


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ("", "give the name or address"),
        ("a b A.", "a is given twice"),
        ("fd00::1 fd00:0::1", "given twice"),
        ("a:7070", "without a user, scheme or port"),
        ("root@a", "without a user, scheme or port"),
        ("a,b,c", "separate hosts with spaces"),
        ("../a", "neither a DNS name"),
        ("-- -oProxyCommand", "neither a DNS name"),
        ("0.0.0.0", "not the address of one machine"),
        ("*.example.net", "not one machine"),
        ("localhost b c", "cannot reach localhost"),
        ("a --name lb:7000", "neither a DNS name"),
        ("a --id 'my cluster'", "--id"),
        ("a --add --renew", "cannot be combined"),
    ],
)
def test_a_wrong_command_line_writes_nothing(arguments: str, problem: str) -> None:
    assert problem in " ".join(cluster(f"init {arguments}", exit_code=2).stderr.split())
    assert list(Path().iterdir()) == []


@pytest.mark.parametrize(
    ("line", "exit_code", "problem"),
    [
        ("init a b c", 1, "use --add or --renew"),
        ("init x --dir cluster/ca.key", 1, "already exists"),
        ("init x --dir .", 1, "already exists"),
        ("init --add x B", 2, "b is already a node"),
        ("init --add x --dir elsewhere", 3, "not the folder of a cluster"),
        ("init --renew a x", 3, "x is not a node"),
        ("install x --ssh false", 3, "x is not a node"),
        ("install --wheel cluster/ca.key --ssh false", 2, "--wheel must be"),
        ("install --ssh false", 1, "the installation on a failed"),
        ("install --ssh \"sh -c 'exit 255'\"", 1, "cannot log in to a"),
        ("install --ssh ./absent", 1, "cannot run ./absent"),
    ],
)
def test_a_refusal_changes_nothing(line: str, exit_code: int, problem: str) -> None:
    cluster("init a b c")
    before = everything()

    assert problem in cluster(line, exit_code=exit_code).stderr
    assert everything() == before


@pytest.mark.parametrize(
    ("name", "content", "problem"),
    [
        ("ca.key", None, "put the CA's key back"),
        ("ca.key", "text", "unencrypted key"),
        ("nodes/b/node.toml", "[node", "cannot use cluster/nodes/b/node.toml"),
        ("nodes/b/node.toml", "", "quorum.voters is missing"),
        ("nodes/b/tls/tls.crt", "text", "is not a certificate"),
    ],
)
@pytest.mark.parametrize("line", ["init --add c", "init --renew"])
def test_a_damaged_file_is_named(line: str, name: str, content: str | None, problem: str) -> None:
    cluster("init a b")
    (FOLDER / name).unlink()
    if content is not None:
        (FOLDER / name).write_text(content)
    before = everything()

    assert problem in cluster(line, exit_code=1).stderr
    assert everything() == before


@pytest.mark.parametrize("line", ["init x y --dir other", "init --add x y", "init --renew"])
def test_a_full_disk_at_any_step_leaves_the_files_as_they_were(line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    syncs_left = 1_000

    def fsync(_: int) -> None:
        nonlocal syncs_left
        syncs_left -= 1
        if syncs_left < 0:
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", fsync)
    cluster("init a b")
    before = everything()
    for allowed in range(100):
        syncs_left = allowed
        result = CliRunner().invoke(app, ["cluster", *line.split()], catch_exceptions=False)
        if result.exit_code == 0:
            break
        assert "the disk is full" in result.stderr
        assert everything() == before and list(Path().rglob(".logcluster*")) == []
    assert allowed > 10 and everything() != before


def test_an_added_node_joins_with_the_shared_names_and_changes_no_file() -> None:
    cluster("init a b c --name lb.example.net --ipv6")
    cluster("init --renew a --name only-a")
    shutil.rmtree(FOLDER / "nodes" / "c")
    with (FOLDER / "nodes/b/node.toml").open("a") as config:
        config.write("open_metrics = true\n")
    before = everything()

    result = cluster("init --add d")

    assert before.items() <= everything().items()
    first, added = config_of("a"), config_of("d")
    assert (added.node.id, added.quorum.standby, added.listeners.host) == (3, True, "::"), "2 is still a voter"
    assert (added.cluster.id, added.quorum.voters) == (first.cluster.id, first.quorum.voters)
    assert names_of("d") == ["d", "lb.example.net"]
    assert "you have changed security.open_metrics on" in result.stderr


def test_a_renewal_keeps_the_names_and_the_previous_files() -> None:
    cluster("init a 10.0.0.2 --name *.example.net")
    with (FOLDER / "nodes/a/node.toml").open("a") as config:
        config.write('[external]\nhost = "outside"\n')
    before = everything()

    cluster("init --renew --name 10.0.0.9")

    after = everything()
    assert {path.name for path in before if after[path] != before[path]} == {"tls.crt", "tls.key"}
    assert set(before.values()) <= set(after.values())
    assert names_of("a") == ["*.example.net", "10.0.0.9", "a", "outside"]
    assert names_of("10.0.0.2") == ["*.example.net", "10.0.0.2", "10.0.0.9"]
