"""Bearer tokens: who they stand for, what is refused, and how the issuer's keys are kept."""

from __future__ import annotations

import asyncio
import base64
import hmac
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from support.authentication.authentication_world import AWAY_TLS, SetClock, World
from support.authentication.token_issuer import AUDIENCE, Issuer, public

from logcluster.apps.overview.cluster_checks import Status
from logcluster.broker.authentication import issuer_keys
from logcluster.broker.authentication.identity import Identity
from logcluster.broker.authentication.issuer_keys import ASK_INTERVAL_MS, read_keys
from logcluster.broker.authentication.tokens import LEEWAY_S, OidcTokens
from logcluster.cli.doctor.node import token_checks
from logcluster.config import load
from logcluster.config.node import NodeConfig
from logcluster.config.sections import SecuritySection
from logcluster.model import errors
from logcluster.runtime.disk import InlineDisk

NOW_S = 1_800_000_000


class Clock(SetClock):
    """Sleeping moves it."""

    def __init__(self) -> None:
        self.ms = NOW_S * 1000

    async def sleep_ms(self, delay_ms: int) -> None:
        self.ms += delay_ms
        await asyncio.sleep(0)


@pytest.fixture(autouse=True)
def _proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")  # nobody is there, and nobody is asked
    monkeypatch.delenv("no_proxy", raising=False)


@pytest.fixture
def issuer() -> Iterator[Issuer]:
    with Issuer() as running:
        yield running


def settings(issuer: Issuer, **others: str) -> SecuritySection:
    return SecuritySection(**{"oidc_issuer": issuer.url, "oidc_audience": AUDIENCE} | others)


def verifier(issuer: Issuer, clock: Clock | None = None, **others: str) -> OidcTokens:
    return OidcTokens(settings(issuer, **others), clock=clock or Clock(), disk=InlineDisk())


async def test_a_good_token_says_who_in_which_roles_and_until_when(issuer: Issuer) -> None:
    tokens = verifier(issuer, oidc_roles_claim="realm_access.roles")
    token = issuer.token(now_s=NOW_S, realm_access={"roles": ["writer", 7, "*", "writer", "reader"]})
    assert await tokens.verify(token) == Identity(
        principal="alice", roles=("writer", "reader"), expires_ms=(NOW_S + 3600 + LEEWAY_S) * 1000
    )
    assert issuer.asked == ["/.well-known/openid-configuration", "/keys"]


async def test_claims_have_names_of_their_own(issuer: Issuer) -> None:
    url = "https://example.com/roles"
    tokens = verifier(issuer, oidc_principal_claim="email", oidc_roles_claim=url)
    identity = await tokens.verify(issuer.token(now_s=NOW_S, email="bob@example.com", **{url: "reader writer"}))
    assert (identity.principal, identity.roles) == ("bob@example.com", ("reader", "writer"))


async def test_an_audience_may_be_one_of_several(issuer: Issuer) -> None:
    assert await verifier(issuer).verify(issuer.token(now_s=NOW_S, aud=["account", AUDIENCE]))


@pytest.mark.parametrize("algorithm", ["RS256", "PS512"])
async def test_an_rsa_key_serves_all_its_algorithms(issuer: Issuer, algorithm: str) -> None:
    issuer.add_key("rsa", kind="RSA")
    assert (await verifier(issuer).verify(issuer.token("rsa", algorithm, now_s=NOW_S))).principal == "alice"


@pytest.mark.parametrize(
    ("claims", "told"),
    [
        ({"aud": "billing"}, "another audience"),
        ({"aud": None}, "'aud'"),
        ({"iss": "https://elsewhere.example"}, "issuer is not trusted"),
        ({"iss": None}, "'iss'"),
        ({"exp": NOW_S - LEEWAY_S}, "has expired"),
        ({"exp": None}, "'exp'"),
        ({"exp": True}, "not a time"),
        ({"exp": "tomorrow"}, "not a time"),
        ({"exp": 10**400}, "not a time"),
        ({"exp": float("inf")}, "not a time"),
        ({"exp": float("nan")}, "not a time"),
        ({"nbf": NOW_S + LEEWAY_S + 1}, "not valid yet"),
        ({"nbf": [1]}, "not a time"),
        ({"sub": None}, "no claim 'sub'"),
        ({"sub": ""}, "'sub'"),
        ({"sub": "__node"}, "'sub'"),
        ({"sub": "anonymous"}, "'sub'"),
    ],
)
async def test_what_is_wrong_is_told(issuer: Issuer, claims: dict[str, Any], told: str) -> None:
    with pytest.raises(errors.AuthenticationFailed, match=told):
        await verifier(issuer).verify(issuer.token(now_s=NOW_S, **claims))


async def test_clocks_may_differ_a_little(issuer: Issuer) -> None:
    claims = {"exp": NOW_S - LEEWAY_S + 1, "nbf": NOW_S + LEEWAY_S}
    identity = await verifier(issuer).verify(issuer.token(now_s=NOW_S, **claims))
    assert identity.expires_ms == (NOW_S + 1) * 1000, "who came in late is not thrown out at once"


def encoded(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).rstrip(b"=").decode()


def segment(value: object) -> str:
    return encoded(json.dumps(value).encode())


async def test_tokens_that_anybody_can_make_are_refused_without_asking_the_issuer(issuer: Issuer) -> None:
    tokens = verifier(issuer)
    payload = issuer.token(now_s=NOW_S).split(".")[1]
    known_to_all = issuer.keys["first"].public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    signed = f"{segment({'alg': 'HS256', 'kid': 'first'})}.{payload}"
    signed += f".{encoded(hmac.digest(known_to_all, signed.encode(), 'sha256'))}"
    for token in (f"{segment({'alg': 'none'})}.{payload}.", f"{segment({'alg': ['ES256']})}.{payload}.", signed):
        with pytest.raises(errors.AuthenticationFailed, match="must be signed with an asymmetric algorithm"):
            await tokens.verify(token)
    assert issuer.asked == []


async def test_a_changed_token_and_another_key_are_refused(issuer: Issuer) -> None:
    tokens = verifier(issuer)
    head, _, signature = issuer.token(now_s=NOW_S).split(".")
    _, payload, _ = issuer.token(now_s=NOW_S, sub="admin").split(".")
    with pytest.raises(errors.AuthenticationFailed, match="not signed with a current key"):
        await tokens.verify(f"{head}.{payload}.{signature}")
    with Issuer() as other, pytest.raises(errors.AuthenticationFailed, match="not signed with a current key"):
        await tokens.verify(other.token(now_s=NOW_S, iss=issuer.url))


@pytest.mark.parametrize(
    "token",
    [
        "",
        ".",
        "..",
        "a.b.c",
        "x" * 20_000,
        "\x00.é.\udcff",
        f"{segment([])}.e30.",
        f"{segment({'alg': 'ES256'})}.W10.",
        f"{encoded(b'[' * 9000)}.e30.",
        f"{segment({'alg': 'ES256', 'kid': 7})}.e30.",
    ],
    ids=range(10),
)
async def test_garbage_is_refused(issuer: Issuer, token: str) -> None:
    with pytest.raises(errors.AuthenticationFailed):
        await verifier(issuer).verify(token)
    assert issuer.asked == []


async def test_a_new_key_is_found_at_once(issuer: Issuer) -> None:
    clock = Clock()
    tokens = verifier(issuer, clock, oidc_jwks=issuer.jwks)
    await tokens.verify(issuer.token(now_s=NOW_S))
    issuer.keys.clear()
    issuer.add_key("second")
    clock.ms += ASK_INTERVAL_MS
    before_ms = clock.ms
    assert await tokens.verify(issuer.token("second", now_s=NOW_S))
    assert (issuer.asked, clock.ms) == (["/keys"] * 2, before_ms)


async def test_bad_tokens_cannot_make_the_node_ask_all_the_time(issuer: Issuer) -> None:
    clock = Clock()
    tokens = verifier(issuer, clock, oidc_jwks=issuer.jwks)
    with Issuer() as other:
        other.keys = {f"unknown {number}": other.keys["first"] for number in range(100)}
        bad = [other.token(key, now_s=NOW_S, iss=issuer.url) for key in other.keys]
    for _ in range(2):
        found = await asyncio.gather(*map(tokens.verify, bad), return_exceptions=True)
        assert {type(error) for error in found} == {errors.AuthenticationFailed}
    assert issuer.asked == ["/keys"] * 2
    assert clock.ms == NOW_S * 1000 + ASK_INTERVAL_MS, "the second time they waited, together"


async def test_the_keys_of_before_go_on_while_the_issuer_is_away(issuer: Issuer) -> None:
    tokens = verifier(issuer, oidc_jwks=issuer.jwks)
    known, unknown = issuer.token(now_s=NOW_S), "second"
    await tokens.verify(known)
    issuer.body = b"<html>502"
    issuer.add_key(unknown)
    with pytest.raises(errors.BrokerNotAvailable):
        await tokens.verify(issuer.token(unknown, now_s=NOW_S))
    assert await tokens.verify(known)
    issuer.body = None
    assert await tokens.verify(issuer.token(unknown, now_s=NOW_S))


async def test_old_keys_are_renewed_without_being_asked_for(issuer: Issuer) -> None:
    clock = Clock()
    tokens = verifier(issuer, clock, oidc_jwks=issuer.jwks)
    old = issuer.token(now_s=NOW_S)
    async with asyncio.timeout(20):
        async with tokens:
            await tokens.verify(old)
            issuer.keys.clear()
            issuer.add_key("second")
            asked = len(issuer.asked)
            while len(issuer.asked) < asked + 2:
                await asyncio.sleep(0)
            clock.ms = NOW_S * 1000
            with pytest.raises(errors.AuthenticationFailed, match="not signed with a current key"):
                await tokens.verify(old)


async def test_keys_in_a_file(issuer: Issuer, tmp_path: Path) -> None:
    file = tmp_path / "keys.json"
    with pytest.raises(errors.InvalidConfig, match="No such file"):
        verifier(issuer, oidc_jwks=str(file))
    file.write_bytes(issuer.key_set())
    tokens = verifier(issuer, oidc_jwks=str(file))
    assert await tokens.verify(issuer.token(now_s=NOW_S))
    issuer.add_key("second")
    file.write_bytes(issuer.key_set())
    assert await tokens.verify(issuer.token("second", now_s=NOW_S))
    assert issuer.asked == []


def test_what_keeps_the_keys_away_is_told(issuer: Issuer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def told(**others: str) -> str:
        with pytest.raises(errors.InvalidConfig) as caught:
            read_keys(settings(issuer, **others))
        return caught.value.message

    file = tmp_path / "keys.json"
    file.write_bytes(issuer.key_set())
    assert "404" in told(oidc_jwks=f"{issuer.url}/nothing")
    assert "is for the issuer" in told(oidc_issuer=f"{issuer.url}/")
    assert "must use https://" in told(oidc_jwks="http://127.0.0.2:1/keys")
    assert "must use https://" in told(oidc_jwks=file.as_uri())
    issuer.moved_to = "ftp://127.0.0.1:1/keys"
    assert "must use https://" in told(oidc_jwks=f"{issuer.url}/moved")
    issuer.moved_to = issuer.jwks
    assert read_keys(settings(issuer, oidc_jwks=f"{issuer.url}/moved"))
    monkeypatch.setattr(issuer_keys, "ANSWER_BYTES_MAX", 100)
    assert "larger than 100 bytes" in told(oidc_jwks=issuer.jwks)


@pytest.mark.parametrize("path", ["silent", "endless"])
def test_an_answer_that_does_not_end_is_given_up(issuer: Issuer, monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    monkeypatch.setattr(issuer_keys, "ANSWER_TIMEOUT_S", 0.3)
    with pytest.raises(errors.InvalidConfig, match=r"timed out|too long"):
        read_keys(settings(issuer, oidc_jwks=f"{issuer.url}/{path}"))


async def test_a_node_that_starts_without_its_issuer_takes_tokens_later(issuer: Issuer) -> None:
    issuer.body = b""
    tokens = verifier(issuer)
    with pytest.raises(errors.BrokerNotAvailable):
        await tokens.verify(issuer.token(now_s=NOW_S))
    issuer.body = None
    assert await tokens.verify(issuer.token(now_s=NOW_S))


@pytest.mark.parametrize(
    "body", [b"", b"[]", b"[" * 100_000, b'{"keys": 7}', b'{"keys": [7, {"kty": "oct", "k": "c2VjcmV0"}]}', b"\xff"]
)
def test_what_are_no_keys_is_told(issuer: Issuer, body: bytes) -> None:
    issuer.body = body
    with pytest.raises(errors.InvalidConfig, match="cannot load keys from"):
        read_keys(settings(issuer))


def test_only_public_keys_for_signatures_are_taken(issuer: Issuer) -> None:
    key = public(issuer.keys["first"])
    entries = [
        key | {"kid": "good", "alg": "ES256", "use": "sig"},
        key | {"kid": "for encryption", "use": "enc"},
        key | {"kid": "of another kind", "alg": "RS256"},
        key | {"kid": "odd", "alg": ["ES256"]},
        key | {"kid": "torn", "x": "AA"},
        {"kty": "oct", "k": "c2VjcmV0", "kid": "symmetric", "alg": "HS256"},
        {"kty": ["EC"], "kid": "odd"},
    ]
    assert [key.key_id for key in issuer_keys.keys_of({"keys": entries})] == ["good"]


async def test_the_authenticator_remembers_a_token_until_it_ends(issuer: Issuer) -> None:
    clock = Clock()
    world = World(tokens=verifier(issuer, clock))
    world.clock.ms = clock.ms
    token = issuer.token(now_s=NOW_S, exp=NOW_S + 60)
    identity = await world.judge.verify_token(token, AWAY_TLS)
    assert world.judge.is_current(identity)
    clock.ms = world.clock.ms = (NOW_S + 60 + LEEWAY_S) * 1000
    assert not world.judge.is_current(identity)
    for _ in range(100):  # its retries must not lock out the other clients of its address
        with pytest.raises(errors.AuthenticationFailed, match="expired"):
            await world.judge.verify_token(token, AWAY_TLS)


async def test_the_checks_of_a_node_tell_whether_it_gets_the_keys(issuer: Issuer) -> None:
    def node(jwks: str) -> NodeConfig:
        options = [f"security.oidc_issuer={issuer.url}", "security.oidc_audience=a", f"security.oidc_jwks={jwks}"]
        return load(None, ["node.id=1", 'quorum.voters=["1@127.0.0.1:7071"]', "cluster.id=c", "data.dir=d", *options])

    (good,) = await token_checks(node(issuer.jwks), 20_000)
    (bad,) = await token_checks(node("none.json"), 20_000)
    assert (good.status, bad.status) == (Status.OK, Status.FAILED)
    assert "none.json" in bad.found
