"""The credentials with which a client or a node authenticates.

Files are read for each authentication, so renewed credentials take effect without a restart. Secrets never appear in a
`repr` or an error.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import inspect
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

import grpc

from logcluster.model import errors
from logcluster.model.caller import NODE_USER
from logcluster.model.limits import SCRAM_ITERATIONS_MAX
from logcluster.runtime.entropy import SystemEntropy
from logcluster.wire.gen.logcluster.v1 import authentication_pb2 as pb

if TYPE_CHECKING:
    from logcluster.core.rights.scram import RememberingClient, SaltedKeys, SaltedPassword

AUTHENTICATE: Final = "/logcluster.v1.AuthenticationService/Authenticate"
TIMEOUT_S: Final = 10.0
REFUSED_PASSWORD_PAUSE_MS: Final = 2_000
"""A channel tries a refused password only this often, which stays below a broker's limit on guesses."""


class Proof(Protocol):
    """The client's side of one authentication exchange."""

    mechanism: str

    def first(self) -> bytes:
        """The first message."""
        ...

    def answer(self, challenge: bytes) -> bytes:
        """Answer the server.

        Raises:
            AuthenticationFailed: it is not understood.
        """
        ...

    def check(self, end: bytes) -> None:
        """Look at the server's last message.

        Raises:
            AuthenticationFailed: it did not prove to be the server.
        """
        ...


class Credentials(Protocol):
    """A source of `Proof` objects."""

    is_optional: bool
    """Go on without a proof where it is not taken: the server decides then what is allowed."""
    is_decided_by_first: bool
    """There is one proof only: when it is optional, calls may follow right behind it."""

    def proofs(self) -> Iterator[Proof]:
        """What to try, one after the other.

        Raises:
            InvalidConfig: a file cannot be read, or holds nothing that could be used.
        """
        ...


class PasswordCredentials:
    """A user name and password. The password itself is never sent.

    A password file or function may be updated before the cluster is, so the last password that worked is tried as well.
    """

    def __init__(
        self,
        user: str,
        password: str | Callable[[], str] = "",
        *,
        password_file: str | Path = "",
        is_optional: bool = False,
    ) -> None:
        self.user = user
        self.is_optional = self.is_decided_by_first = is_optional
        self._password = password
        self._password_file = password_file
        self._keys: dict[bytes, dict[SaltedPassword, SaltedKeys]] = {}
        """By password; of those that are still tried."""
        self._worked: tuple[bytes, str] | None = None
        """The password, in the form that was accepted, and the mechanism."""

    def __repr__(self) -> str:
        return f"PasswordCredentials({self.user!r}, ...)"

    @property
    def may_be_rotating(self) -> bool:
        """Whether a password has worked before, and a file or function can supply another."""
        is_replaceable = bool(self._password_file) or callable(self._password)
        return is_replaceable and self._worked is not None and not self.is_optional

    def proofs(self) -> Iterator[Proof]:
        from logcluster.core.rights import scram  # clients without a password do not wait for its library

        forms = scram.forms_of(self._current())
        if self._worked is None:  # a user that was made by Kafka's tools may have one form and one mechanism only
            tries = [(form, mechanism) for mechanism in scram.MECHANISMS for form in forms]
        else:
            worked, mechanism = self._worked
            tries = [(form, mechanism) for form in sorted(forms, key=lambda form: form != worked)]
            if worked not in forms:
                tries.append(self._worked)
        if self.is_optional:
            del tries[1:]
        self._keys = {form: self._keys.get(form, {}) for form, _ in tries}
        keys = self._keys
        for form, mechanism in tries:
            nonce = SystemEntropy().random_id().hex()
            client = scram.RememberingClient(self.user, form, mechanism=mechanism, nonce=nonce, known=keys[form])
            yield ScramProof(client, partial(self._note, form, mechanism))

    def http_authorization(self) -> str:
        """The value of an Authorization header. Unlike SCRAM, it reveals the password to the server."""
        return f"Basic {base64.b64encode(f'{self.user}:{self._current()}'.encode()).decode()}"

    def _current(self) -> str:
        if self._password_file:
            return _read_secret("password_file", self._password_file)
        if not callable(self._password):
            return self._password
        try:
            password: object = self._password()
        except Exception as error:
            # Only its class, because the message may contain a secret.
            raise errors.InvalidConfig(f"the password function raised {type(error).__name__}") from error
        if not isinstance(password, str) or not password:
            raise errors.InvalidConfig("the password function must return a non-empty string")
        return password

    def _note(self, password: bytes, mechanism: str) -> None:
        self._worked = password, mechanism


class NodeCredentials:
    """The cluster secret, with which nodes authenticate to each other.

    During a rotation there are several secrets. If a peer rejects one, the next one is tried.
    """

    is_optional = True

    def __init__(self, secrets: Sequence[str]) -> None:
        self._each = [PasswordCredentials(NODE_USER, secret, is_optional=True) for secret in secrets]
        self.is_decided_by_first = len(secrets) == 1

    def proofs(self) -> Iterator[Proof]:
        for one in self._each:
            yield from one.proofs()


class ScramProof:
    """A SCRAM exchange, in which the server also proves that it knows the user's credentials."""

    def __init__(self, client: RememberingClient, worked: Callable[[], None]) -> None:
        self.mechanism = client.mechanism
        self._client = client
        self._worked = worked

    def first(self) -> bytes:
        return self._client.first()

    def answer(self, challenge: bytes) -> bytes:
        try:
            wanted = self._client.challenged(challenge)
        except ValueError:
            raise errors.AuthenticationFailed("the server's response is not a valid SCRAM message") from None
        if wanted.iterations > SCRAM_ITERATIONS_MAX:  # the application's event loop waits for the hashing
            raise errors.AuthenticationFailed(
                f"the server requires {wanted.iterations:,} SCRAM iterations; the limit is {SCRAM_ITERATIONS_MAX:,}",
                hint="set the password again: `logcluster user passwd NAME`",
            )
        self._client.derive(wanted)
        return self._client.final(wanted)

    def check(self, end: bytes) -> None:
        if not self._client.is_proof(end):
            raise errors.AuthenticationFailed(
                "the server failed to prove that it knows the password; it may be an impostor",
                hint="check that the address belongs to the cluster",
            )
        self._worked()


class TokenCredentials:
    """A bearer token of an OIDC issuer."""

    is_optional = False
    is_decided_by_first = True

    def __init__(self, token: str = "", *, token_file: str | Path = "") -> None:
        self._token = token
        self._token_file = token_file

    def __repr__(self) -> str:
        return "TokenCredentials(...)"

    def proofs(self) -> Iterator[Proof]:
        yield TokenProof(self._current())

    def http_authorization(self) -> str:
        """The value of an Authorization header."""
        return f"Bearer {self._current()}"

    def _current(self) -> str:
        return _read_secret("token_file", self._token_file) if self._token_file else self._token


class TokenProof:
    """An OAUTHBEARER exchange (RFC 7628)."""

    mechanism = "OAUTHBEARER"

    def __init__(self, token: str) -> None:
        self._token = token

    def first(self) -> bytes:
        return b"n,,\x01auth=Bearer " + self._token.encode() + b"\x01\x01"

    def answer(self, challenge: bytes) -> bytes:
        raise errors.AuthenticationFailed("the server sent an unexpected challenge after the token")

    def check(self, end: bytes) -> None:
        """It says nothing."""


def credentials_of(
    *,
    user: str | None = None,
    password: str | Callable[[], str] | None = None,
    password_file: str | Path | None = None,
    token: str | None = None,
    token_file: str | Path | None = None,
) -> Credentials | None:
    """What these options of `connect` stand for; None: nothing.

    Raises:
        InvalidConfig: they do not fit together.
    """
    passwords, tokens = (password, password_file), (token, token_file)
    if user is None and passwords == tokens == (None, None):
        return None
    if tokens != (None, None):
        if user is not None or passwords != (None, None):
            raise errors.InvalidConfig("a token cannot be combined with `user` or `password`")
        if None not in tokens:
            raise errors.InvalidConfig("set either `token` or `token_file`, not both")
        if not (token or token_file):
            raise errors.InvalidConfig("the token is empty")
        return TokenCredentials(token or "", token_file=token_file or "")
    if not user:
        raise errors.InvalidConfig("`user` is required with a password")
    if (password is None) is (password_file is None):
        raise errors.InvalidConfig(f"user {user!r} requires exactly one of `password` and `password_file`")
    if not (password or password_file):
        raise errors.InvalidConfig(f"the password of {user!r} is empty")
    if inspect.iscoroutinefunction(password):
        raise errors.InvalidConfig("the password function cannot be `async def`", hint="return a cached password")
    # While the nodes get their secret, some do not know it yet, and take everybody.
    is_optional = user == NODE_USER
    return PasswordCredentials(user, password or "", password_file=password_file or "", is_optional=is_optional)


def http_authorization(credentials: Credentials | None) -> str:
    """The Authorization header for an HTTP service, or an empty string. The cluster secret is never revealed.

    Raises:
        InvalidConfig: as `Credentials.proofs`.
    """
    if isinstance(credentials, PasswordCredentials):
        return "" if credentials.user == NODE_USER else credentials.http_authorization()
    return credentials.http_authorization() if isinstance(credentials, TokenCredentials) else ""


def is_refused_password(error: BaseException | None) -> bool:
    """Whether a broker is unavailable only until the client's password file or function has been updated."""
    return isinstance(error, errors.BrokerNotAvailable) and "refused_user" in error.facts


async def prove(
    open_call: Callable[[], Any], credentials: Credentials, *, answered: Callable[[], None] = lambda: None
) -> pb.AuthenticateResponse:
    """Prove who this side is.

    Args:
        open_call: begins a call of `Authenticate`.
        answered: called when the last message of a proof has been sent, before its outcome is known.

    Raises:
        AioRpcError: the server does not take it, or cannot be talked to.
        AuthenticationFailed: the server did not prove what it has to.
        InvalidConfig: as `Credentials.proofs`.
        BrokerNotAvailable: replaces a refusal or `InvalidConfig` if the password may be in the middle of a rotation.
        Cancellation: the call is cancelled.
    """
    try:
        return await _prove(open_call, credentials, answered)
    except (grpc.aio.AioRpcError, errors.InvalidConfig) as error:
        is_refusal = isinstance(error, errors.InvalidConfig) or error.code() is grpc.StatusCode.UNAUTHENTICATED
        if not (is_refusal and isinstance(credentials, PasswordCredentials) and credentials.may_be_rotating):
            raise
        reason = error.message if isinstance(error, errors.InvalidConfig) else error.details()
        raise errors.BrokerNotAvailable(
            f"cannot authenticate again: {reason}",
            hint="give the password file or function the user's current password",
            refused_user=credentials.user,
        ) from error


async def _prove(
    open_call: Callable[[], Any], credentials: Credentials, answered: Callable[[], None]
) -> pb.AuthenticateResponse:
    failure: grpc.aio.AioRpcError | None = None
    for proof in credentials.proofs():
        call = open_call()
        try:
            await _write(call, pb.AuthenticateRequest(mechanism=proof.mechanism, message=proof.first()))
            while not (response := await _read(call)).done:
                await _write(call, pb.AuthenticateRequest(message=proof.answer(response.message)))
                answered()
            proof.check(response.message)
            return response
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.UNAUTHENTICATED:
                raise
            failure = failure or error
        finally:
            if call.done():
                # Cancelling a call that is over leaves grpc's task, which waits for something to write, behind.
                with contextlib.suppress(asyncio.InvalidStateError, grpc.aio.AioRpcError):
                    await call.done_writing()
            call.cancel()
    assert failure is not None, "at least one proof is required"
    raise failure


async def _write(call: Any, request: pb.AuthenticateRequest) -> None:
    with contextlib.suppress(asyncio.InvalidStateError):  # it has failed: `_read` says why
        await call.write(request)


async def _read(call: Any) -> pb.AuthenticateResponse:
    response = await call.read()
    if not isinstance(response, pb.AuthenticateResponse):
        raise errors.AuthenticationFailed("the server closed the authentication exchange without a result")
    return response


def _read_secret(name: str, path: str | Path) -> str:
    try:
        secret = Path(path).read_text(encoding="utf-8-sig").partition("\n")[0].rstrip("\r")
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else "the file is not UTF-8 text"
        raise errors.InvalidConfig(f"{name}: cannot read {path}: {reason}", key=name) from None
    if not secret:
        raise errors.InvalidConfig(f"{name}: {path} is empty")
    return secret
