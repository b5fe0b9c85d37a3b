"""Identifies the senders of SQS and MNS requests by their access keys."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, Literal, NamedTuple

from logcluster.broker.authentication.identity import Peer
from logcluster.broker.authentication.key_seals import KeySeals
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import BrokerNotAvailable, ClusterAuthorizationFailed
from logcluster.model.rights import AccessKey, User
from logcluster.protocols.sqs.core.http import Request, SignatureRefused
from logcluster.protocols.sqs.core.signatures import Signature, aws_signature, mns_signature

SIGNING_KEYS_MAX: Final = 10_000

_READERS: Final = {"sqs": aws_signature, "mns": mns_signature}


class _OwnedKey(NamedTuple):
    user: str
    key: AccessKey


class AccessKeySignatures:
    """Implements `Signatures`. Each request is checked against the current users, so a deletion applies at once.

    Args:
        rights: returns the current users, or None while this node has not loaded them.
        check_access: raises unless the caller may connect.
        on_failure: is given the peer, the user (empty if unknown) and the reason of each invalid signature.
    """

    def __init__(
        self,
        *,
        rights: Callable[[], RightsImage | None],
        seals: KeySeals,
        now_ms: Callable[[], int],
        check_access: Callable[[Caller], None],
        on_failure: Callable[[Peer, str, str], None],
    ) -> None:
        self._rights = rights
        self._seals = seals
        self._now_ms = now_ms
        self._check_access = check_access
        self._on_failure = on_failure
        self._indexed: Mapping[str, User] = {}
        self._keys: dict[str, _OwnedKey] = {}
        self._signing_keys: dict[tuple[str, str], bytes] = {}

    def identify(self, request: Request, connected: Caller, scheme: Literal["sqs", "mns"]) -> Caller:
        """Return the owner of the access key, or `connected` if the request is unsigned or the cluster has no users.

        Raises:
            SignatureRefused: the signature is invalid, or the caller is anonymous where that is not allowed.
            BrokerNotAvailable: this node has not loaded the users yet.
        """
        rights = self._rights()
        if rights is None:
            raise BrokerNotAvailable("this node is still starting", hint="retry later, or connect to another node")
        owned = None
        try:
            signature = None if rights.is_open else _READERS[scheme](request, self._now_ms())
            if signature is not None:
                owned = self._find(signature.key_id, rights.users)
                self._verify(signature, owned)
                return connected._replace(principal=owned.user, is_node=False, roles=())
        except SignatureRefused as refusal:
            peer = Peer(connected.listener, connected.address, is_encrypted=False)
            self._on_failure(peer, "" if owned is None else owned.user, str(refusal))
            raise
        if connected.principal == ANONYMOUS:
            try:
                self._check_access(connected)
            except ClusterAuthorizationFailed as error:
                raise SignatureRefused("missing", error.message) from None
        return connected

    def _find(self, key_id: str, users: Mapping[str, User]) -> _OwnedKey:
        if users is not self._indexed:
            self._keys = {key.key_id: _OwnedKey(name, key) for name, user in users.items() for key in user.access_keys}
            self._signing_keys.clear()
            self._indexed = users
        if (owned := self._keys.get(key_id)) is None:
            # The ID is not repeated: a client that has swapped its two values has sent the secret.
            raise SignatureRefused("unknown-key", "the access key does not exist")
        return owned

    def _verify(self, signature: Signature, owned: _OwnedKey) -> None:
        signing_key = self._signing_keys.get((signature.key_id, signature.scope))
        if signing_key is None:
            if (secret := self._seals.secret_of(*owned)) is None:
                raise SignatureRefused("unknown-key", "the access key was encrypted with another cluster secret")
            signing_key = signature.signing_key(secret)
        if not signature.matches(signing_key):
            raise SignatureRefused("mismatch", "the signature does not match the request and the secret access key")
        # Only now, so that requests without the secret cannot fill the cache.
        if len(self._signing_keys) >= SIGNING_KEYS_MAX:
            self._signing_keys.clear()
        self._signing_keys[signature.key_id, signature.scope] = signing_key
