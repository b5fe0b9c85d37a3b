"""Who a client of a run is, and whom it trusts: as options of `connect`, as arguments, and in the environment."""

from __future__ import annotations

import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from logcluster.client.profiles.settings import PASSWORD_VARIABLE, TLS_CA_VARIABLE, USER_VARIABLE
from logcluster.model.tls import Tls


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """A user, and the authority that signed the brokers' certificates; empty: neither users nor TLS."""

    ca_file: str = ""
    user: str = ""
    password_file: str = ""

    def connecting(self) -> dict[str, Any]:
        """What `logcluster.connect` is told."""
        tls = {"tls": Tls(ca_file=self.ca_file)} if self.ca_file else {}
        return tls | ({"user": self.user, "password_file": self.password_file} if self.user else {})

    def arguments(self) -> Sequence[str]:
        """What `chaos.client` is told."""
        given = {"--ca-file": self.ca_file, "--user": self.user, "--password-file": self.password_file}
        return [word for name, value in given.items() if value for word in (name, value)]

    def environment(self) -> Mapping[str, str]:
        """What commands of `logcluster` are told."""
        given = {TLS_CA_VARIABLE: self.ca_file, USER_VARIABLE: self.user, PASSWORD_VARIABLE: self.password_file}
        return {name: value for name, value in given.items() if value}

    def tls_context(self) -> ssl.SSLContext | None:
        """For other libraries' clients; None without TLS."""
        return ssl.create_default_context(cafile=self.ca_file) if self.ca_file else None

    def password(self) -> str:
        """For clients that read no files."""
        return Path(self.password_file).read_text(encoding="utf-8").strip()

    @property
    def access_key_file(self) -> Path:
        """Holds the ID and the secret of the user's access key, if its workload needs one."""
        return Path(self.password_file).with_suffix(".access-key")

    def access_key(self) -> tuple[str, str]:
        """The ID and the secret for SQS. A cluster without users accepts any."""
        key_id, secret = self.access_key_file.read_text(encoding="utf-8").split() if self.user else ("chaos", "chaos")
        return key_id, secret


NOBODY = Identity()
