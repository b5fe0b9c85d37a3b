"""The TLS configuration of a client."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from logcluster.model.errors import InvalidConfig


@dataclass(frozen=True, slots=True)
class Tls:
    """The TLS files of a client, for `connect`. All files are in PEM format, and host names are always verified.

    Raises:
        InvalidConfig: Only one of `cert_file` and `key_file` is given.
    """

    ca_file: str | Path | None = None
    """The certificate authorities to trust. Defaults to those of the system."""
    cert_file: str | Path | None = None
    """The client's certificate with its chain, for brokers with `tls.client_auth = "required"`."""
    key_file: str | Path | None = None
    """The unencrypted private key for `cert_file`."""

    def __post_init__(self) -> None:
        if (self.cert_file is None) != (self.key_file is None):
            missing, given = ("key_file", "cert_file") if self.key_file is None else ("cert_file", "key_file")
            raise InvalidConfig(f"TLS: {given} requires {missing}", hint="set both, or neither")
