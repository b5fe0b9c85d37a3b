"""Encrypts the secrets of access keys with the cluster secret, which is not in the metadata or in backups.

A signature can be checked only with the secret itself, so a hash, as for passwords, is not enough. A key has one seal
for each cluster secret, so that every node can open it while the cluster secret is rotated.
"""

from __future__ import annotations

import hashlib
import hmac
from base64 import b32encode, b64encode
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from logcluster.model.errors import InvalidRequest
from logcluster.model.rights import AccessKey

_LABEL_SIZE_BYTES: Final = 8
_NONCE_SIZE_BYTES: Final = 12
_SECRET_SIZE_BYTES: Final = 30


def key_id_of(request_token: bytes) -> str:
    """Return the ID of the key that a request creates. The token cannot be recovered from it."""
    return "LCAK" + b32encode(hashlib.sha256(request_token).digest()[:10]).decode()


class KeySeals:
    """Creates and opens seals. A seal is a label of its cluster secret, a nonce, and the AES-256-GCM ciphertext.

    Args:
        random_id: returns 16 unpredictable bytes.
    """

    def __init__(self, cluster_secrets: Sequence[str], random_id: Callable[[], bytes]) -> None:
        self._keys = {
            _derived(secret, b"label")[:_LABEL_SIZE_BYTES]: _derived(secret, b"cipher") for secret in cluster_secrets
        }
        self._random_id = random_id

    def new_key(self, user: str, key_id: str, now_ms: int) -> AccessKey:
        """Generate a secret and seal it.

        Raises:
            InvalidRequest: this node has no cluster secret.
        """
        if not self._keys:
            raise InvalidRequest(
                "access keys are encrypted with the cluster secret, but this cluster has none",
                hint="set `security.secret_file` on every node; it can be combined with `tls.node_subjects`",
            )
        # Letters and digits only: some clients take the secret as a part of a URL.
        secret = b64encode((self._random_id() + self._random_id())[:_SECRET_SIZE_BYTES], altchars=b"Aa").decode()
        return AccessKey(key_id=key_id, created_ms=now_ms, seals=self._seals(user, key_id, secret))

    def secret_of(self, user: str, key: AccessKey) -> str | None:
        """Return the secret, or None if no cluster secret of this node opens a seal."""
        from cryptography.exceptions import InvalidTag  # nodes without access keys do not wait for it
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        for seal in key.seals:
            label, rest = seal[:_LABEL_SIZE_BYTES], seal[_LABEL_SIZE_BYTES:]
            if label not in self._keys:
                continue
            nonce, ciphertext = rest[:_NONCE_SIZE_BYTES], rest[_NONCE_SIZE_BYTES:]
            try:
                return AESGCM(self._keys[label]).decrypt(nonce, ciphertext, _owner(user, key.key_id)).decode()
            except InvalidTag, ValueError:
                continue
        return None

    def is_usable(self, key: AccessKey) -> bool:
        """Whether the key has a seal for a secret of this node."""
        return any(seal[:_LABEL_SIZE_BYTES] in self._keys for seal in key.seals)

    def prefer_usable(self, keys: Sequence[AccessKey], known: Sequence[AccessKey]) -> tuple[AccessKey, ...]:
        """Return a user's keys from another cluster, but keep the seals that this cluster has made for them."""
        usable = {(key.key_id, key.created_ms): key for key in known if self.is_usable(key)}
        return tuple(key if self.is_usable(key) else usable.get((key.key_id, key.created_ms), key) for key in keys)

    def resealed(self, user: str, key: AccessKey) -> AccessKey | None:
        """Return the key with a seal for each secret of this node; None if it has them, or cannot be opened."""
        if self._keys.keys() <= {seal[:_LABEL_SIZE_BYTES] for seal in key.seals}:
            return None
        secret = self.secret_of(user, key)
        return None if secret is None else replace(key, seals=self._seals(user, key.key_id, secret))

    def _seals(self, user: str, key_id: str, secret: str) -> tuple[bytes, ...]:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        seals = []
        for label, key in self._keys.items():
            nonce = self._random_id()[:_NONCE_SIZE_BYTES]
            seals.append(label + nonce + AESGCM(key).encrypt(nonce, secret.encode(), _owner(user, key_id)))
        return tuple(seals)


def _derived(cluster_secret: str, purpose: bytes) -> bytes:
    return hmac.digest(cluster_secret.encode(), b"logcluster access key " + purpose, "sha256")


def _owner(user: str, key_id: str) -> bytes:
    """The associated data: a seal that is copied to another key or user does not open."""
    return f"{key_id} {user}".encode()


NO_SEALS: Final = KeySeals((), bytes)
"""The seals of a node without a cluster secret."""
