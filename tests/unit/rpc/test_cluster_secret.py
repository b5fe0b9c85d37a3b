"""The file with the cluster's secret: read, refused, and made."""

from __future__ import annotations

import os

import pytest

from logcluster.apps.overview.cluster_checks import Status
from logcluster.cli.doctor.node import cluster_secret
from logcluster.config import load
from logcluster.model.errors import InvalidConfig
from logcluster.rpc.cluster_secret import make_secret_file, read_secrets

NODE = ["cluster.id=c", "node.id=1", 'quorum.voters=["1@127.0.0.1:7071"]', "data.dir=/tmp/x"]


def test_a_made_secret_is_good_private_and_kept(tmp_path):
    before = os.umask(0)
    try:
        path = tmp_path / "new" / "secret"
        make_secret_file(path)
    finally:
        os.umask(before)
    (secret,) = read_secrets(path)

    assert len(secret) == 64
    assert path.stat().st_mode & 0o777 == 0o600
    make_secret_file(path)
    assert read_secrets(path) == (secret,)
    make_secret_file(tmp_path / "another")
    assert read_secrets(tmp_path / "another") != (secret,)


def test_while_a_secret_changes_there_are_two_of_them(tmp_path):
    (tmp_path / "secret").write_text(f"  {'s' * 32}\r\n\n{'t' * 40}")
    assert read_secrets(tmp_path / "secret") == ("s" * 32, "t" * 40)


@pytest.mark.parametrize(
    ("content", "told"),
    [
        (b"\n \n", "contains 0 secrets"),
        (b"s" * 31, "has 31 characters"),
        (b"s" * 5_000, "5,000 characters"),
        (b"s" * 40 + b"\nsecond", "secret 2 of .* has 6 characters"),
        (b"s" * 40 + b" blank", "only ASCII letters"),
        ("ß".encode() * 40, "only ASCII letters"),
    ],
)
def test_what_is_no_secret_is_refused_by_the_node_and_by_doctor(tmp_path, content, told):
    path = tmp_path / "secret"
    path.write_bytes(content)

    with pytest.raises(InvalidConfig, match=told) as caught:
        read_secrets(path)
    assert "openssl rand" in caught.value.hint
    assert cluster_secret(str(path)).status is Status.FAILED


def test_doctor_looks_at_who_may_read_the_secret(tmp_path):
    path = tmp_path / "secret"
    make_secret_file(path)
    assert cluster_secret(str(path)).status is Status.OK
    path.chmod(0o644)
    assert cluster_secret(str(path)).status is Status.WARNING
    assert cluster_secret(str(tmp_path / "none")).status is Status.FAILED


@pytest.mark.parametrize(
    ("settings", "is_demanded"),
    [
        ([], False),
        (["security.secret_file=s"], True),
        (["security.secret_file=s", "security.accept_unproven_nodes=true"], False),
    ],
)
def test_a_node_with_a_secret_demands_proof_of_others(settings, is_demanded):
    assert load(None, [*NODE, *settings]).demands_proof_of_nodes is is_demanded


@pytest.mark.parametrize(
    ("setting", "told"),
    [
        ("security.accept_unproven_nodes=true", "node authentication is not configured"),
        ("tls.accept_plain=true", "tls.cert_file, tls.key_file and tls.ca_file are empty"),
        ('security.principal_rules=["CN=(/x"]', "not a valid regular expression"),
        ("tls.http=true", "tls.http requires TLS, but tls.cert_file"),
        ("security.oidc_issuer=https://issuer.example", "oidc_audience is not"),
        ("security.oidc_jwks=keys.json", "oidc_issuer is not"),
    ],
)
def test_settings_that_say_nothing_alone_are_refused_at_the_start(setting, told):
    with pytest.raises(InvalidConfig, match=told):
        load(None, [*NODE, setting])
