"""SCRAM (RFC 5802, RFC 7677): verifiers, and both sides of an exchange.

Clients disagree about the bytes of a password. The RFC normalises it first (SASLprep); Kafka's clients and tools hash
its UTF-8 verbatim. Where the two differ, a verifier has keys for both (docs/adr/0028-names-and-passwords-as-given.md).
"""

from __future__ import annotations

import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, MutableMapping, Sequence
from typing import Final, NamedTuple

from scramp.utils import ScramException, saslprep

from logcluster.model.errors import UnacceptableCredential
from logcluster.model.limits import SCRAM_ITERATIONS_MIN
from logcluster.model.rights import ScramVerifier

SHA_256: Final = "SCRAM-SHA-256"
SHA_512: Final = "SCRAM-SHA-512"
MECHANISMS: Final = (SHA_256, SHA_512)
ITERATIONS: Final = 16_384
"""About 10 ms, once per client. The most that Kafka accepts."""
SALT_SIZE_BYTES: Final = 16
PASSWORD_SIZE_BYTES_MAX: Final = 8_192
"""Of a password that is set, or sent by PLAIN."""

_NONCE: Final = r"[\x21-\x2b\x2d-\x7e]+"
_EXTENSIONS: Final = r"(?:,[A-Za-z]+=[^,]*)*"
_CLIENT_FIRST: Final = re.compile(rf"([ny],(?:a=([^,]*))?,)(n=([^,]+),r=({_NONCE}){_EXTENSIONS})")
_SERVER_FIRST: Final = re.compile(rf"r=({_NONCE}),s=([^,]+),i=([1-9][0-9]{{0,9}}){_EXTENSIONS}")
_CLIENT_FINAL: Final = re.compile(rf"(c=([^,]+),r=({_NONCE}){_EXTENSIONS}),p=([^,]+)")
_HEADER: Final = "n,,"


class SaltedPassword(NamedTuple):
    """The parameters with which keys are derived from a password."""

    mechanism: str
    salt: bytes
    iterations: int


class SaltedKeys(NamedTuple):
    """The keys derived from a password."""

    client_key: bytes
    server_key: bytes

    def __repr__(self) -> str:
        return "SaltedKeys(...)"


def verifier_of(password: str, mechanism: str, *, salt: bytes, iterations: int = ITERATIONS) -> ScramVerifier:
    """What a cluster stores of a password.

    Args:
        salt: `SALT_SIZE_BYTES` of randomness, different for each password and mechanism.

    Raises:
        UnacceptableCredential: the password is empty or too long, or SASLprep prohibits it.
    """
    prepared = _prepared(password)
    if not (password if prepared is None else prepared).strip():
        raise UnacceptableCredential("the password must not be empty")
    if prepared is None:
        raise UnacceptableCredential(
            "the password has characters that SCRAM does not allow",
            hint="SASLprep (RFC 4013) prohibits control characters and characters newer than Unicode 3.2 (emoji, "
            "recent currency signs); text with right-to-left letters must begin and end with one, and have no "
            "left-to-right letters. Printable ASCII always works",
        )
    if len(password.encode()) > PASSWORD_SIZE_BYTES_MAX:
        raise UnacceptableCredential(f"a password may have at most {PASSWORD_SIZE_BYTES_MAX:,} bytes")
    parameters = SaltedPassword(mechanism, salt, iterations)
    stored_key, server_key = _verifier_keys(prepared.encode(), parameters)
    verbatim = (b"", b"") if prepared == password else _verifier_keys(password.encode(), parameters)
    return ScramVerifier(
        mechanism=mechanism,
        salt=salt,
        iterations=iterations,
        stored_key=stored_key,
        server_key=server_key,
        verbatim_stored_key=verbatim[0],
        verbatim_server_key=verbatim[1],
    )


def forms_of(password: str) -> tuple[bytes, ...]:
    """The bytes from which a verifier of this password may have been made: normalised first, then verbatim.

    Raises:
        UnacceptableCredential: it cannot be encoded.
    """
    try:
        verbatim = password.encode()
    except UnicodeEncodeError:
        raise UnacceptableCredential("the password is not valid Unicode") from None
    prepared = _prepared(password)
    return (verbatim,) if not prepared or prepared == password else (prepared.encode(), verbatim)


def find_password(password: str, verifiers: Sequence[ScramVerifier]) -> ScramVerifier | None:
    """The first of these that was made from either form of the password. They share a salt, so this derives once."""
    parameters = SaltedPassword(verifiers[0].mechanism, verifiers[0].salt, verifiers[0].iterations)
    given = [_verifier_keys(form, parameters)[0] for form in forms_of(password)]
    for verifier in verifiers:
        if any(hmac.compare_digest(key, stored_key) for key in given for stored_key, _ in verifier.key_pairs):
            return verifier
    return None


def is_name(name: str) -> bool:
    """Whether every client sends this user name unchanged."""
    return _prepared(name) == name


def hash_name(mechanism: str) -> str:
    """What `hashlib` calls the hash of a mechanism."""
    return {SHA_256: "sha256", SHA_512: "sha512"}[mechanism]


class RememberingClient:
    """The client's side of one authentication.

    Args:
        password: one of `forms_of`; a string stands for its first form.
        nonce: random, printable, without commas.
        known: keys of this password that were derived before; new ones are added.
    """

    def __init__(
        self,
        user: str,
        password: str | bytes,
        *,
        mechanism: str,
        nonce: str,
        known: MutableMapping[SaltedPassword, SaltedKeys],
    ) -> None:
        name = _prepared(user)
        if not name:
            raise UnacceptableCredential("the user name has characters that SCRAM does not allow")
        self.mechanism = mechanism
        self._password = forms_of(password)[0] if isinstance(password, str) else password
        self._nonce = nonce
        self._first = f"n={name.replace('=', '=3D').replace(',', '=2C')},r={nonce}"
        self._server_first = ""
        self._known = known
        self._signature: bytes | None = None

    def first(self) -> bytes:
        """The first message."""
        return (_HEADER + self._first).encode()

    def challenged(self, message: bytes) -> SaltedPassword:
        """Take the server's first message; returns which keys `final` needs.

        Raises:
            ValueError: it is malformed, belongs to another exchange, or asks for a weak key.
        """
        found = _SERVER_FIRST.fullmatch(message.decode())
        if found is None or not found[1].startswith(self._nonce) or found[1] == self._nonce:
            raise ValueError("invalid server-first message")
        if int(found[3]) < SCRAM_ITERATIONS_MIN:
            raise ValueError("too few iterations")
        self._server_first, self._nonce = found[0], found[1]
        return SaltedPassword(self.mechanism, b64decode(found[2], validate=True), int(found[3]))

    def derive(self, wanted: SaltedPassword) -> None:
        """Derive keys that are not known yet; the costly part."""
        if wanted not in self._known:
            self._known[wanted] = _derived(self._password, wanted)

    def final(self, wanted: SaltedPassword) -> bytes:
        """The message that proves the password."""
        keys, name = self._known[wanted], hash_name(self.mechanism)
        without_proof = f"c={_base64(_HEADER.encode())},r={self._nonce}"
        signed = f"{self._first},{self._server_first},{without_proof}".encode()
        signature = hmac.digest(hashlib.new(name, keys.client_key).digest(), signed, name)
        self._signature = hmac.digest(keys.server_key, signed, name)
        return f"{without_proof},p={_base64(_xor(keys.client_key, signature))}".encode()

    def is_proof(self, message: bytes) -> bool:
        """Whether the server's last message shows that it knows the password's verifier."""
        return self._signature is not None and hmac.compare_digest(message, b"v=" + b64encode(self._signature))


class Server:
    """The server's side of one authentication, from the client's first message on.

    Attributes:
        user: the name that the client gave.
        proven: the verifier that its proof has matched.

    Raises:
        ValueError: the message is malformed, asks for channel binding, or asks to act as another user.
    """

    def __init__(self, client_first: bytes, *, nonce: str) -> None:
        found = _CLIENT_FIRST.fullmatch(client_first.decode())
        if found is None:
            raise ValueError("invalid client-first message")
        self._header, acting_as, self._client_first, name, self._client_nonce = found.groups()
        self.user = _user_name(name)
        if acting_as and _user_name(acting_as) != self.user:
            raise ValueError("the authorization identity differs from the user name")
        self._nonce = self._client_nonce + nonce
        self._first = ""
        self.proven: ScramVerifier | None = None

    def first(self, verifier: ScramVerifier) -> bytes:
        """The challenge."""
        self._first = f"r={self._nonce},s={_base64(verifier.salt)},i={verifier.iterations}"
        return self._first.encode()

    def final(self, client_final: bytes, verifiers: Iterable[ScramVerifier]) -> bytes:
        """Check the client's proof against verifiers that share the challenge's salt; returns the server's own.

        Raises:
            ValueError: the message is malformed, or the proof is wrong.
        """
        found = _CLIENT_FINAL.fullmatch(client_final.decode())
        # librdkafka up to 2.6.0 repeats its own nonce in front of the combined one.
        if found is None or found[3] not in (self._nonce, self._client_nonce + self._nonce):
            raise ValueError("invalid client-final message")
        if b64decode(found[2], validate=True) != self._header.encode():
            raise ValueError("the channel binding does not match the client-first message")
        signed = f"{self._client_first},{self._first},{found[1]}".encode()
        proof = b64decode(found[4], validate=True)
        for verifier in verifiers:
            name = hash_name(verifier.mechanism)
            for stored_key, server_key in verifier.key_pairs:
                client_key = _xor(proof, hmac.digest(stored_key, signed, name))
                if hmac.compare_digest(hashlib.new(name, client_key).digest(), stored_key):
                    self.proven = verifier
                    return b"v=" + b64encode(hmac.digest(server_key, signed, name))
        raise ValueError("invalid client proof")


def _prepared(text: str) -> str | None:
    """The text after SASLprep (RFC 4013); None if that prohibits it."""
    if text.isascii() and text.isprintable():
        return text
    try:
        return str(saslprep(text))
    except ScramException:
        return None


def _user_name(sent: str) -> str:
    """Any other `=` is kept: kafka-python does not escape names."""
    name = sent.replace("=2C", ",").replace("=3D", "=")
    return _prepared(name) or name


def _derived(password: bytes, parameters: SaltedPassword) -> SaltedKeys:
    name = hash_name(parameters.mechanism)
    salted = hashlib.pbkdf2_hmac(name, password, parameters.salt, parameters.iterations)
    return SaltedKeys(hmac.digest(salted, b"Client Key", name), hmac.digest(salted, b"Server Key", name))


def _verifier_keys(password: bytes, parameters: SaltedPassword) -> tuple[bytes, bytes]:
    """The stored key and the server key."""
    keys = _derived(password, parameters)
    return hashlib.new(hash_name(parameters.mechanism), keys.client_key).digest(), keys.server_key


def _xor(left: bytes, right: bytes) -> bytes:
    return bytes(one ^ other for one, other in zip(left, right, strict=True))


def _base64(data: bytes) -> str:
    return b64encode(data).decode()
