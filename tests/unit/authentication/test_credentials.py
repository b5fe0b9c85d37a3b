"""What `connect` takes for who somebody is, and what a client makes of it."""

import pytest
from support.authentication.authentication_world import HERE, World, user

from logcluster.model import errors
from logcluster.rpc.credentials import PasswordCredentials, TokenCredentials, credentials_of


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"user": "alice"}, "requires exactly one of `password` and `password_file`"),
        ({"user": "alice", "password": "a", "password_file": "b"}, "exactly one of"),
        ({"user": "alice", "password": ""}, "is empty"),
        ({"password": "hidden"}, "`user` is required"),
        ({"user": "", "password": "hidden"}, "`user` is required"),
        ({"user": "alice", "token": "hidden"}, "cannot be combined"),
        ({"password": "hidden", "token_file": "b"}, "cannot be combined"),
        ({"token": "hidden", "token_file": "b"}, "either `token` or `token_file`"),
        ({"token": ""}, "is empty"),
    ],
)
def test_options_that_do_not_fit_together_are_refused(options, message):
    with pytest.raises(errors.InvalidConfig, match=message) as caught:
        credentials_of(**options)
    assert "hidden" not in str(caught.value) + caught.value.hint


def test_no_options_are_no_credentials():
    assert credentials_of() is None


@pytest.mark.parametrize("made", [credentials_of(user="alice", password="hidden"), credentials_of(token="hidden")])
def test_secrets_are_not_shown(made):
    assert "hidden" not in repr(made) + str(made)


def test_files_are_read_for_each_proof(tmp_path):
    file = tmp_path / "token"
    credentials = TokenCredentials(token_file=file)
    with pytest.raises(errors.InvalidConfig, match=r"token_file: cannot read .*token: No such file"):
        next(credentials.proofs())
    for content in ("one\n", "two\r\nmore\n"):
        file.write_text(content)
        assert next(credentials.proofs()).first() == f"n,,\x01auth=Bearer {content[:3]}\x01\x01".encode()
    file.write_bytes(b"\xff\n")
    with pytest.raises(errors.InvalidConfig, match="is not UTF-8 text"):
        next(credentials.proofs())
    file.write_text("\n")
    with pytest.raises(errors.InvalidConfig, match="is empty"):
        next(credentials.proofs())


async def test_a_server_that_does_not_know_the_password_is_not_believed():
    proof = next(PasswordCredentials("alice", "secret").proofs())
    exchange = World(user("alice", "secret")).judge.begin(proof.mechanism, HERE)
    await exchange.answer(proof.answer((await exchange.answer(proof.first())).message))
    for end in (b"", b"v=", b"v=AAAA", b"e=invalid-proof"):
        with pytest.raises(errors.AuthenticationFailed, match="failed to prove that it knows the password"):
            proof.check(end)


def test_a_server_cannot_keep_a_client_busy():
    proof = next(PasswordCredentials("alice", "secret").proofs())
    nonce = proof.first().decode().rpartition("r=")[2]
    with pytest.raises(errors.AuthenticationFailed, match="10,000,000 SCRAM iterations"):
        proof.answer(f"r={nonce}more,s=c2FsdHNhbHRzYWx0c2FsdA==,i=10000000".encode())
    with pytest.raises(errors.AuthenticationFailed, match="not a valid SCRAM message"):
        next(PasswordCredentials("alice", "secret").proofs()).answer(b"what?")
