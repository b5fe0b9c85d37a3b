"""What clients send to authenticate, by every mechanism."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Final

from chaos.fuzz.target import Target, in_loop
from logcluster.broker.authentication.authenticator import Authenticator
from logcluster.broker.authentication.identity import Identity, Peer
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights import scram
from logcluster.model.errors import AuthenticationFailed, LogClusterError
from logcluster.model.rights import User
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk

MECHANISMS: Final = (scram.SHA_256, scram.SHA_512, "PLAIN", "OAUTHBEARER")
PEER: Final = Peer("lane", "127.0.0.1", True)
NAME: Final = "ann"
PASSWORD: Final = "secret of ann"
BETWEEN: Final = b"\n"
_HOUR_MS: Final = 3_600_000


class _LeapingClock(SystemClock):
    """An hour passes between two looks, so that nobody is shut out for failed attempts."""

    def __init__(self) -> None:
        self._ms = 0

    def monotonic_ms(self) -> int:
        self._ms += _HOUR_MS
        return self._ms


class _NoTokens:
    async def verify(self, token: str) -> Identity:
        raise AuthenticationFailed("it is nobody's", token_length=len(token))


@cache
def _authenticator() -> Authenticator:
    verifiers = tuple(
        scram.verifier_of(PASSWORD, mechanism, salt=b"salt" * 4, iterations=4_096) for mechanism in scram.MECHANISMS
    )
    rights = RightsImage(users={NAME: User(name=NAME, verifiers=verifiers, is_super=True)})
    return Authenticator(
        rights=lambda: rights,
        clock=_LeapingClock(),
        worker=InlineDisk(),
        random_id=lambda: bytes(16),
        cluster_id="fuzz",
        node_secrets=(),
        tokens=_NoTokens(),
    )


async def _answer(mechanism: str, messages: list[bytes]) -> None:
    exchange = _authenticator().begin(mechanism, PEER)
    for message in messages:
        try:
            challenge = await exchange.answer(message)
        except LogClusterError:
            return
        assert challenge.identity in (None, Identity(NAME, is_user=True)), "nobody else has a password"


def answer_messages(data: bytes) -> None:
    """The first byte chooses the mechanism; messages stand in lines."""
    if data:
        in_loop(_answer(MECHANISMS[data[0] % len(MECHANISMS)], data[1:].split(BETWEEN)))


def _seeds() -> Iterator[bytes]:
    for number, mechanism in enumerate(scram.MECHANISMS):
        talk: list[bytes] = []

        async def come_in(mechanism: str = mechanism, talk: list[bytes] = talk) -> None:
            exchange = _authenticator().begin(mechanism, PEER)
            client = scram.RememberingClient(NAME, PASSWORD, mechanism=mechanism, nonce="fuzz", known={})
            talk.append(client.first())
            wanted = client.challenged((await exchange.answer(talk[0])).message)
            client.derive(wanted)
            talk.append(client.final(wanted))
            assert (await exchange.answer(talk[1])).identity is not None

        in_loop(come_in())
        yield bytes([number]) + BETWEEN.join(talk)
    yield b"\x02\0ann\0secret of ann"
    yield b"\x03n,,\x01auth=Bearer abc.def.ghi\x01\x01"


TARGETS: Final = (Target("sasl", "messages of SCRAM, PLAIN and OAUTHBEARER", answer_messages, _seeds),)
