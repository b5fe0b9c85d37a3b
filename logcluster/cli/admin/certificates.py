"""`logcluster certificate`: show the principal of a certificate, and block certificates on every node."""

from __future__ import annotations

import hashlib
import os
import re
import ssl
from pathlib import Path
from typing import Annotated, Final

import typer

from logcluster.cli.admin.group_text import time_text
from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, print_facts, print_rows
from logcluster.cli.server_extra import require_server_extra
from logcluster.model.pem import normalised_pem
from logcluster.model.rights import USER
from logcluster.model.text import count_text

certificates = new_group("Inspect and block TLS certificates.")

FINGERPRINT: Final = re.compile(r"[0-9a-f]{64}")
_PEM: Final = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
COLUMNS = ["fingerprint", "expires"]

CertificatesArgument = Annotated[
    list[str],
    typer.Argument(
        metavar="CERTIFICATE",
        help=(
            "A PEM certificate file, or a SHA-256 fingerprint as printed by `openssl x509 -noout -fingerprint -sha256`."
        ),
    ),
]


@command(
    certificates,
    "principal",
    example="logcluster certificate principal billing.crt\n"
    "logcluster certificate principal billing.crt --config node.toml",
)
async def principal(
    settings: Settings,
    file: Annotated[
        Path,
        typer.Argument(
            metavar="FILE", help="PEM certificate file. If it contains a chain, the first certificate is used."
        ),
    ],
    config: Annotated[
        Path | None,
        typer.Option(
            "--config",
            metavar="FILE",
            help="Node configuration file whose principal rules and node subjects are applied.",
        ),
    ] = None,
) -> None:
    """Show the principal that ACLs use for a certificate.

    Does not connect to a cluster.
    """
    require_server_extra("logcluster certificate principal")
    from logcluster.config import load  # with logcluster[server] only
    from logcluster.core.rights.principal_rules import PrincipalRules
    from logcluster.rpc.callers import subject_of
    from logcluster.rpc.certificates import Certificates

    der = _read_der(file)
    _expires_ms(der)  # validates the certificate
    known = Certificates()
    if config is not None:
        node = load(config, environment=os.environ)
        known = Certificates(rules=PrincipalRules(node.security.principal_rules), node_subjects=node.tls.node_subjects)
    holder = known.holder_of(der)
    print_facts(
        settings,
        {
            "principal": USER + holder.principal,
            "subject": subject_of(der),
            "node": holder.is_node,
            "fingerprint": holder.fingerprint,
        },
    )


@command(
    certificates,
    "block",
    example="logcluster certificate block leaked.crt\n"
    "logcluster certificate block 5F:B2:8A:11:06:3C:9D:44:E7:20:7A:5B:C1:98:0E:6F:"
    "D3:52:4B:AC:17:88:F0:39:65:DE:01:7C:B4:2A:93:EF",
)
async def block(settings: Settings, which: CertificatesArgument) -> None:
    """Block certificates on all nodes.

    Existing connections that use them are closed, and new ones are rejected. If a file contains a chain, only the first
    certificate is blocked.
    """
    found = dict(fingerprint_of(text) for text in which)
    async with client_within(settings) as client:
        await client.admin.block_certificates(found)
    done(settings, {"blocked": list(found)}, f"blocked {count_text(len(found), 'certificate')}: {', '.join(found)}")


@command(certificates, "ls", example="logcluster certificate ls -o json")
async def ls(settings: Settings) -> None:
    """List the blocked certificates.

    Expired certificates are removed from the list automatically.
    """
    async with client_within(settings) as client:
        found = await client.admin.blocked_certificates()
    rows: list[dict[str, object]] = []
    for fingerprint, expires_ms in found.items():
        row: dict[str, object] = {"fingerprint": fingerprint, "expires_ms": expires_ms or None}
        rows.append(row if settings.is_json else row | {"expires": time_text(expires_ms) if expires_ms else "-"})
    print_rows(settings, rows, COLUMNS)


@command(certificates, "unblock", example="logcluster certificate unblock billing.crt")
async def unblock(settings: Settings, which: CertificatesArgument) -> None:
    """Unblock certificates."""
    wanted = list(dict(fingerprint_of(text) for text in which))
    async with client_within(settings) as client:
        blocked = await client.admin.blocked_certificates()
        unknown = [fingerprint for fingerprint in wanted if fingerprint not in blocked]
        if unknown:
            raise CommandFailed(
                f"not blocked: {', '.join(unknown)}",
                exit_code=ExitCode.NOT_FOUND,
                hint="list the blocked certificates with `logcluster certificate ls`",
            )
        await client.admin.unblock_certificates(wanted)
    done(settings, {"unblocked": wanted}, f"unblocked: {', '.join(wanted)}")


def fingerprint_of(text: str) -> tuple[str, int]:
    """The fingerprint of what was named, and when the certificate ends (0: unknown).

    Raises:
        typer.BadParameter: it is neither a fingerprint nor a file with a certificate.
    """
    digits = text.rpartition("=")[2].replace(":", "").strip().lower()
    if FINGERPRINT.fullmatch(digits):
        return digits, 0
    path = Path(text)
    if not path.exists():
        raise typer.BadParameter(f"{text!r} is neither a file nor a fingerprint (64 hexadecimal digits of SHA-256)")
    der = _read_der(path)
    return hashlib.sha256(der).hexdigest(), _expires_ms(der)


def _read_der(path: Path) -> bytes:
    """The first certificate of a file."""
    match = _PEM.search(normalised_pem(path.read_bytes()))
    if match is None:
        raise typer.BadParameter(f"{path} does not contain a PEM certificate; convert it with openssl")
    try:
        return ssl.PEM_cert_to_DER_cert(match[0].decode("ascii"))
    except ValueError as error:
        raise typer.BadParameter(f"{path} does not contain a readable certificate: {error}") from error


def _expires_ms(der: bytes) -> int:
    """Return the expiry time, or 0 if unknown. The cluster stores a fingerprint without an expiry time forever."""
    try:
        from cryptography import x509  # with logcluster[server] only
    except ImportError:
        return 0
    try:
        return int(x509.load_der_x509_certificate(der).not_valid_after_utc.timestamp() * 1000)
    except ValueError as error:
        raise typer.BadParameter(f"invalid certificate: {error}") from error
