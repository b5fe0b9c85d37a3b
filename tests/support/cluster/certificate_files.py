"""Certificates for tests, as files that nodes and clients read."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import trustme

import logcluster


class Files:
    """An authority, and certificates of it, in a directory."""

    def __init__(self, directory: Path) -> None:
        self.authority = trustme.CA()
        self.directory = directory
        directory.mkdir(parents=True, exist_ok=True)
        self.ca_file = directory / "ca.crt"
        self.authority.cert_pem.write_to_path(self.ca_file)

    def issue(self, name: str, *hosts: str, **options: Any) -> tuple[Path, Path]:
        """Write NAME.crt and NAME.key, over what stands there."""
        issued = self.authority.issue_cert(*hosts, common_name=name, **options)
        cert_file, key_file = self.directory / f"{name}.crt", self.directory / f"{name}.key"
        chain = b"".join(blob.bytes() for blob in issued.cert_chain_pems)
        for path, content in ((cert_file, chain), (key_file, issued.private_key_pem.bytes())):
            new = path.with_suffix(f"{path.suffix}.new")
            new.write_bytes(content)
            new.replace(path)
        return cert_file, key_file

    def tls(self, name: str | None = None) -> logcluster.Tls:
        """How a client of this authority connects, with a certificate of that name."""
        if name is None:
            return logcluster.Tls(ca_file=self.ca_file)
        cert_file, key_file = self.issue(name, f"{name}.example")
        return logcluster.Tls(ca_file=self.ca_file, cert_file=cert_file, key_file=key_file)
