"""A password works from every client, whichever tool has set it."""

import hashlib
import hmac
from base64 import b64decode, b64encode
from dataclasses import replace
from types import SimpleNamespace

import pytest
from scramp import ScramClient
from support.authentication.authentication_world import HERE, World, user

from logcluster.cli.passwords import first_line
from logcluster.core.metadata.records import UserRecord
from logcluster.core.rights import scram
from logcluster.model import errors
from logcluster.model.rights import User
from logcluster.protocols.kafka.admin.scram_users import verifier_of
from logcluster.rpc.credentials import PasswordCredentials
from logcluster.wire.records import record_from_pb, record_to_pb
from logcluster.wire.rights_messages import verifiers_from_pb, verifiers_to_pb

CHANGED_BY_SASLPREP = ["ten-\u00b5m\u00b2", "no\u00a0break", "soft\u00adhyphen", "cafe\u0301"]
PASSWORDS = [" spaces, = and \"quotes' ", "gr\u00fc\u00dfe", "x" * scram.PASSWORD_SIZE_BYTES_MAX, *CHANGED_BY_SASLPREP]


def set_by_kafka_tool(password, *, mechanism=scram.SHA_256, salt=b"0123456789abcdef"):
    salted = hashlib.pbkdf2_hmac(scram.hash_name(mechanism), password.encode(), salt, 4_096)
    asked = SimpleNamespace(salt=salt, iterations=4_096, salted_password=salted)
    return World(User(name="alice", verifiers=(verifier_of(mechanism, asked),), is_super=True))


async def kafka_client(world, password, *, name="alice", header="n,,", nonce="{both}", binding=None, extension=""):
    """Hashes the password verbatim."""
    exchange, first = world.judge.begin(scram.SHA_256, HERE), f"n={name},r=own{extension}"
    challenge = (await exchange.answer((header + first).encode())).message.decode()
    fields = dict(field.split("=", 1) for field in challenge.split(","))
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), b64decode(fields["s"]), int(fields["i"]))
    key = hmac.digest(salted, b"Client Key", "sha256")
    final = f"c={b64encode((binding or header).encode()).decode()},r={nonce.format(both=fields['r'])}"
    signed = f"{first},{challenge},{final}".encode()
    proof = bytes(a ^ b for a, b in zip(key, hmac.digest(hashlib.sha256(key).digest(), signed, "sha256"), strict=True))
    end = await exchange.answer(f"{final},p=".encode() + b64encode(proof))
    assert end.message == b"v=" + b64encode(hmac.digest(hmac.digest(salted, b"Server Key", "sha256"), signed, "sha256"))
    return end.identity.principal


async def rfc_client(world, password):
    """Normalises the password, as release 0.2.0 does."""
    exchange, client = world.judge.begin(scram.SHA_512, HERE), ScramClient([scram.SHA_512], "alice", password)
    client.set_server_first((await exchange.answer(client.get_client_first().encode())).message.decode())
    end = await exchange.answer(client.get_client_final().encode())
    client.set_server_final(end.message.decode())
    return end.identity.principal


async def plain_client(world, password):
    return (await world.judge.begin("PLAIN", HERE).answer(f"\0alice\0{password}".encode())).identity.principal


async def our_client(world, password, credentials=None):
    for proof in (credentials or PasswordCredentials("alice", password)).proofs():
        exchange = world.judge.begin(proof.mechanism, HERE)
        try:
            end = await exchange.answer(proof.answer((await exchange.answer(proof.first())).message))
        except errors.AuthenticationFailed:
            continue
        proof.check(end.message)
        return end.identity.principal
    raise errors.AuthenticationFailed("no form of the password was accepted")


@pytest.mark.parametrize("client", [kafka_client, rfc_client, plain_client, our_client])
@pytest.mark.parametrize("password", PASSWORDS, ids=lambda password: ascii(password[:12]))
async def test_a_password_of_user_create_works_from_every_client(client, password):
    world = World(user("alice", password))
    assert await client(world, password) == "alice"
    with pytest.raises(errors.AuthenticationFailed):
        await client(world, "?" + password[1:])


@pytest.mark.parametrize("client", [plain_client, our_client])
@pytest.mark.parametrize("mechanism", scram.MECHANISMS)
@pytest.mark.parametrize("password", [*CHANGED_BY_SASLPREP, "key \U0001f511", "tab\there", "\u05d0b"], ids=ascii)
async def test_a_password_of_a_kafka_tool_works_from_our_client_and_by_plain(client, mechanism, password):
    assert await client(set_by_kafka_tool(password, mechanism=mechanism), password) == "alice"


@pytest.mark.parametrize("client", [kafka_client, plain_client, our_client])
async def test_a_short_salt_works(client):
    assert await client(set_by_kafka_tool("secret", salt=b"salt"), "secret") == "alice"


@pytest.mark.parametrize("client", [rfc_client, plain_client, our_client])
async def test_a_verifier_without_verbatim_keys_keeps_working(client):
    alice = user("alice", CHANGED_BY_SASLPREP[0])
    old = tuple(replace(one, verbatim_stored_key=b"", verbatim_server_key=b"") for one in alice.verifiers)
    assert await client(World(replace(alice, verifiers=old)), CHANGED_BY_SASLPREP[0]) == "alice"


async def test_the_form_that_worked_is_tried_first():
    password = CHANGED_BY_SASLPREP[0]
    world, credentials = set_by_kafka_tool(password), PasswordCredentials("alice", password)
    for _ in range(3):
        await our_client(world, password, credentials)
    assert world.judge.failures() == {"lane": 1}


@pytest.mark.parametrize(
    "dialect",
    [{"header": "n,a=alice,"}, {"header": "y,,"}, {"nonce": "own{both}"}, {"extension": ",tokenauth=false"}],
    ids=str,
)
async def test_dialects_of_kafka_clients_are_accepted(dialect):
    assert await kafka_client(World(user("alice", "secret")), "secret", **dialect) == "alice"


@pytest.mark.parametrize(
    "mistake", [{"header": "n,a=bob,"}, {"binding": "y,,"}, {"nonce": "own"}, {"nonce": "other{both}"}], ids=str
)
async def test_a_right_proof_in_a_wrong_message_is_refused(mistake):
    with pytest.raises(errors.AuthenticationFailed):
        await kafka_client(World(user("alice", "secret"), user("bob", "secret")), "secret", **mistake)


@pytest.mark.parametrize(("name", "sent"), [("a=b,c", "a=3Db=2Cc"), ("a=b", "a=b"), ("a=2C", "a=3D2C")])
async def test_names_are_unescaped(name, sent):
    world = World(user(name, "secret"))
    assert await kafka_client(world, "secret", name=sent) == name
    assert (await world.come_in(name, "secret")).principal == name


@pytest.mark.parametrize("password", ["\u00ad", "a\0b", "\ud800", "x" * (scram.PASSWORD_SIZE_BYTES_MAX + 1)], ids=len)
def test_a_password_that_some_client_cannot_send_is_refused(password):
    with pytest.raises(errors.UnacceptableCredential):
        scram.verifier_of(password, scram.SHA_256, salt=bytes(16))


@pytest.mark.parametrize("challenge", ["r=other,s=c2FsdA==,i=4096", "r=abc,s=c2FsdA==,i=4096", "r=abcd,s=c2FsdA==,i=1"])
def test_the_client_refuses_a_replayed_or_weak_challenge(challenge):
    client = scram.RememberingClient("alice", "secret", mechanism=scram.SHA_256, nonce="abc", known={})
    assert not client.is_proof(b"v=")
    with pytest.raises(ValueError, match=r"invalid server-first|too few"):
        client.challenged(challenge.encode())


async def test_a_byte_order_mark_is_not_part_of_a_password(tmp_path):
    (tmp_path / "password").write_bytes("\ufeffkey \U0001f511\r\n".encode())
    assert first_line(tmp_path / "password") == "key \U0001f511"
    credentials = PasswordCredentials("alice", password_file=tmp_path / "password")
    assert await our_client(set_by_kafka_tool("key \U0001f511"), "", credentials) == "alice"


def test_verbatim_keys_survive_requests_and_records():
    alice = user("alice", CHANGED_BY_SASLPREP[0])
    assert verifiers_from_pb(verifiers_to_pb(alice.verifiers)) == alice.verifiers
    record = UserRecord(user=alice)
    assert record_from_pb(record_to_pb(record)) == record


@pytest.mark.parametrize(("password", "rule"), [("abc₹123", "Unicode 3.2"), ("\u05e9\u05dc1", "right-to-left")])
def test_a_prohibited_password_is_refused_with_the_rule(password, rule):
    with pytest.raises(errors.UnacceptableCredential) as refused:
        scram.verifier_of(password, scram.SHA_256, salt=b"0123456789abcdef")
    assert rule in refused.value.hint
    assert password not in refused.value.hint + refused.value.message
