"""Users, a clock that is set by hand, and an authenticator of them."""

from __future__ import annotations

from collections.abc import Iterable

from logcluster.broker.authentication.authenticator import Authenticator
from logcluster.broker.authentication.identity import Identity, Peer, TokenVerifier
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights import scram
from logcluster.model.rights import User
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk
from logcluster.runtime.entropy import SystemEntropy

HERE = Peer("lane", "127.0.0.1", False)
AWAY = Peer("lane", "10.0.0.7", False)
AWAY_TLS = Peer("grpc", "10.0.0.7", True)
SECRET = "s" * 32


class SetClock(SystemClock):
    """Stands still until it is moved."""

    def __init__(self) -> None:
        self.ms = 1_000_000

    def now_ms(self) -> int:
        return self.ms

    def monotonic_ms(self) -> int:
        return self.ms


class CountingWorker(InlineDisk):
    """Counts what it was given."""

    def __init__(self) -> None:
        self.works = 0

    async def run(self, work):
        self.works += 1
        return work()


def user(name: str, password: str, *, epoch: int = 1, mechanisms: Iterable[str] = scram.MECHANISMS) -> User:
    salt = f"salt of {name}, {epoch}".ljust(16).encode()
    verifiers = tuple(scram.verifier_of(password, one, salt=salt, iterations=4_096) for one in mechanisms)
    return User(name=name, verifiers=verifiers, credentials_epoch=epoch, is_super=True)


class World:
    """One node's authenticator, with what it depends on."""

    def __init__(self, *users: User, secrets: tuple[str, ...] = (SECRET,), tokens: TokenVerifier | None = None) -> None:
        self.clock = SetClock()
        self.worker = CountingWorker()
        self.rights: RightsImage | None = RightsImage(users={one.name: one for one in users})
        self.judge = Authenticator(
            rights=lambda: self.rights,
            clock=self.clock,
            worker=self.worker,
            random_id=SystemEntropy().random_id,
            cluster_id="test",
            node_secrets=secrets,
            tokens=tokens,
        )

    def set_users(self, *users: User) -> None:
        self.rights = RightsImage(users={one.name: one for one in users})

    async def come_in(
        self, name: str, password: str, *, mechanism: str = scram.SHA_256, peer: Peer = HERE, known: dict | None = None
    ) -> Identity:
        """Go through SCRAM; the server's proof is looked at, too."""
        exchange = self.judge.begin(mechanism, peer)
        client = scram.RememberingClient(
            name, password, mechanism=mechanism, nonce="abc", known={} if known is None else known
        )
        wanted = client.challenged((await exchange.answer(client.first())).message)
        client.derive(wanted)
        end = await exchange.answer(client.final(wanted))
        assert client.is_proof(end.message), "the server knows the verifier"
        assert end.identity is not None
        return end.identity
