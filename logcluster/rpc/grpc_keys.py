"""Which certificate keys gRPC supports. Its TLS library accepts fewer than the OpenSSL of the other ports."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

UNUSABLE_KEY: Final = "gRPC handshakes fail with this type of key"
KEY_HINT: Final = "use an RSA key (not RSA-PSS), or a P-256 or P-384 key with a named curve"

# The DER that starts a key's algorithm identifier. The parsed key does not show these two variants.
_PLAIN_RSA: Final = bytes.fromhex("06092a864886f70d010101")
_NAMED_CURVE: Final = bytes.fromhex("06072a8648ce3d020106")


class KeySupport(Enum):
    """How far gRPC gets with a key."""

    FULL = auto()
    LOAD_ONLY = auto()
    """The port opens, but handshakes fail (gRPC issue 24252)."""
    NONE = auto()


def key_support(certificates: bytes) -> KeySupport:
    """Classify the key of the first of these PEM certificates."""
    from cryptography import x509  # nodes without TLS do not wait for it
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

    certificate = x509.load_pem_x509_certificate(certificates)
    try:
        key = certificate.public_key()
    except UnsupportedAlgorithm, ValueError:
        return KeySupport.NONE
    if isinstance(key, rsa.RSAPublicKey) and _PLAIN_RSA in certificate.tbs_certificate_bytes:
        return KeySupport.FULL
    if isinstance(key, ec.EllipticCurvePublicKey) and _NAMED_CURVE in certificate.tbs_certificate_bytes:
        if isinstance(key.curve, ec.SECP256R1 | ec.SECP384R1):
            return KeySupport.FULL
        if isinstance(key.curve, ec.SECP224R1 | ec.SECP521R1):
            return KeySupport.LOAD_ONLY
    return KeySupport.LOAD_ONLY if isinstance(key, ed25519.Ed25519PublicKey) else KeySupport.NONE
