"""Maps a certificate to its principal, and determines whether it belongs to a node or is blocked.

All listeners share this mapping. TLS has already verified every certificate that reaches it.
"""

from __future__ import annotations

import hashlib
import ssl
from collections.abc import Callable, Collection, Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from logcluster.core.rights.principal_rules import PrincipalRules
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import AuthenticationFailed
from logcluster.model.principals import principal_key
from logcluster.rpc.callers import subject_of

REMEMBERED_MAX: Final = 4_096
"""Holders; grpc shows the certificate again with each call."""


class Holder(NamedTuple):
    """The identity that a certificate represents."""

    principal: str
    is_node: bool
    fingerprint: str
    """SHA-256 of its DER form, in lower-case hexadecimal digits."""


@lru_cache(maxsize=1_024)
def der_of(certificate: bytes) -> bytes:
    """A certificate of PEM form in DER form; grpc shows it again with each call."""
    return ssl.PEM_cert_to_DER_cert(certificate.decode())


class Certificates:
    """The certificate policy of one node.

    Args:
        rules: map subjects to user names.
        node_subjects: the unmapped subjects of the nodes' certificates.
    """

    def __init__(self, *, rules: PrincipalRules | None = None, node_subjects: Iterable[str] = ()) -> None:
        self._rules = rules or PrincipalRules()
        self._node_subjects = frozenset(map(principal_key, node_subjects))
        self._holders: dict[bytes, Holder] = {}
        self._blocked: Collection[str] = frozenset()
        self._watchers: list[Callable[[], None]] = []

    def holder_of(self, certificate: bytes) -> Holder:
        """Whose certificate in DER form it is."""
        holder = self._holders.get(certificate)
        if holder is None:
            subject = subject_of(certificate)
            holder = Holder(
                principal=self._rules.name_of(subject),
                is_node=principal_key(subject) in self._node_subjects,
                fingerprint=hashlib.sha256(certificate).hexdigest(),
            )
            if len(self._holders) >= REMEMBERED_MAX:
                self._holders.clear()
            self._holders[certificate] = holder
        return holder

    def caller(self, certificate: bytes | None, *, listener: str, address: str) -> Caller:
        """Who is at the other end of a connection, as far as its certificate tells."""
        if not certificate:
            return Caller(principal=ANONYMOUS, listener=listener, address=address, client_id="")
        holder = self.holder_of(certificate)
        return Caller(
            principal=holder.principal, listener=listener, address=address, client_id="", is_node=holder.is_node
        )

    def block(self, fingerprints: Collection[str]) -> None:
        """Shut out these, and none but these."""
        before, self._blocked = self._blocked, fingerprints
        if any(fingerprint not in before for fingerprint in fingerprints):
            for watcher in self._watchers:
                watcher()

    def on_blocked(self, watcher: Callable[[], None]) -> None:
        """Have `watcher` called whenever more certificates are shut out: to look at its connections."""
        self._watchers.append(watcher)

    def refusal_of(self, certificate: bytes | None) -> AuthenticationFailed | None:
        """Why the holder of a certificate is not let in; None if it is."""
        if not self._blocked or not certificate:
            return None
        fingerprint = self.holder_of(certificate).fingerprint
        if fingerprint not in self._blocked:
            return None
        return AuthenticationFailed(
            "this certificate is blocked",
            hint="use another certificate; run `logcluster certificate ls` to see the blocked ones",
            fingerprint=fingerprint,
        )
