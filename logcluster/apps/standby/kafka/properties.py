"""Reads the TLS and SASL settings of a Kafka client properties file, in the names of the Java client or of librdkafka.

Errors name keys and files, and never quote a value that may be a secret.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from shlex import quote
from typing import Final

from logcluster.model.errors import InvalidConfig

_PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
_MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
_CONTINUATION: Final = re.compile(r"(?<!\\)((?:\\\\)*)\\\n[ \t]*")
_COMMENT: Final = re.compile(r"^[ \t]*[#!].*$", re.MULTILINE)
_ENTRY: Final = re.compile(r"^[ \t]*([^\s=:]+)[ \t]*[=:]?[ \t]*(.*)$", re.MULTILINE)
_ESCAPE: Final = re.compile(r"\\(u[0-9a-fA-F]{4}|.)")
_JAAS_OPTION: Final = re.compile(r"""(\w+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s;]+))""")
_PEM_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", re.DOTALL)
_JKS_MAGIC: Final = b"\xfe\xed\xfe\xed"


@dataclass(frozen=True, slots=True)
class Security:
    """How to connect to the brokers of a Kafka cluster."""

    protocol: str = "PLAINTEXT"
    tls: ssl.SSLContext | None = None
    mechanism: str | None = None
    user: str | None = None
    password: str | None = field(default=None, repr=False)


def parse_properties(text: str) -> dict[str, str]:
    """Parse the format of `java.util.Properties`."""
    entries = _ENTRY.findall(_CONTINUATION.sub(r"\1", _COMMENT.sub("", text)))
    # Only librdkafka has `sasl.password`, and its files have no escapes.
    return {key: (value if key == "sasl.password" else _unescaped(value)).strip() for key, value in entries}


def _unescaped(text: str) -> str:
    def replace(match: re.Match[str]) -> str:
        code = match[1]
        return chr(int(code[1:], 16)) if len(code) > 1 else {"n": "\n", "r": "\r", "t": "\t"}.get(code, code)

    return _ESCAPE.sub(replace, text)


def load_security(path: Path) -> Security:
    """Read a properties file. Keys that concern neither TLS nor SASL are ignored.

    Raises:
        InvalidConfig: the file, or one that it names, cannot be used.
    """
    content = _read(path, "the Kafka client properties")
    try:
        text = content.decode("utf-8-sig")
    except UnicodeDecodeError:
        text = content.decode("latin-1")  # Java's encoding for properties
    values = parse_properties(text.replace("\r\n", "\n"))
    protocol = values.get("security.protocol", "PLAINTEXT").upper()
    if protocol not in _PROTOCOLS:
        raise InvalidConfig(f"security.protocol in {path} must be one of {', '.join(_PROTOCOLS)}")
    tls = _tls_context(values) if protocol.endswith("SSL") else None
    if not protocol.startswith("SASL"):
        return Security(protocol, tls)
    mechanism = values.get("sasl.mechanism", values.get("sasl.mechanisms", "")).upper()
    if mechanism not in _MECHANISMS:
        raise InvalidConfig(
            f"sasl.mechanism in {path} must be one of {', '.join(_MECHANISMS)}",
            hint="Kerberos and OAuth are not supported; use a Kafka listener with one of these, or with mutual TLS",
        )
    jaas = {
        name: _unescaped("".join(forms)) for name, *forms in _JAAS_OPTION.findall(values.get("sasl.jaas.config", ""))
    }
    user = values.get("sasl.username", jaas.get("username"))
    password = values.get("sasl.password", jaas.get("password"))
    if not user or not password:
        raise InvalidConfig(
            f"{path} has no user name and password",
            hint="add sasl.jaas.config with `username` and `password` to the file, or sasl.username and sasl.password",
        )
    return Security(protocol, tls, mechanism, user, password)


def _read(path: Path, description: str) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise InvalidConfig(f"cannot read {description} {path}: {error.strerror}") from None


def _tls_context(values: Mapping[str, str]) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cadata=_trusted_certificates(values))
    except ssl.SSLError, TypeError:
        raise InvalidConfig("a trusted certificate of the Kafka client properties is damaged") from None
    # Kafka's clients accept authorities without the extensions that Python 3.13 demands.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.check_hostname = values.get("ssl.endpoint.identification.algorithm", "https").lower() not in ("", "none")
    _load_client_certificate(context, values)
    return context


def _trusted_certificates(values: Mapping[str, str]) -> str | None:
    """The certificates to trust, as PEM; None for those of the system."""
    location = values.get("ssl.truststore.location", values.get("ssl.ca.location"))
    inline = values.get("ssl.truststore.certificates", values.get("ssl.ca.pem"))
    if not location and not inline:
        return None
    bodies = _PEM_CERTIFICATE.findall(
        _read(Path(location), "the trust store").decode("latin-1") if location else inline or ""
    )
    if not bodies and location:
        raise InvalidConfig(
            f"the trust store {location} is not in PEM format",
            hint=f"run `keytool -list -rfc -keystore {quote(location)} > ca.pem`, "
            "and set ssl.truststore.location=ca.pem",
        )
    if not bodies:
        raise InvalidConfig("the trusted certificates of the Kafka client properties are not in PEM format")
    # A value that was continued over several lines has lost its line breaks.
    return "".join(
        "\n".join(("-----BEGIN CERTIFICATE-----", *body.split(), "-----END CERTIFICATE-----\n")) for body in bodies
    )


def _load_client_certificate(context: ssl.SSLContext, values: Mapping[str, str]) -> None:
    if "ssl.keystore.key" in values or "ssl.key.pem" in values:
        raise InvalidConfig(
            "a private key inside the Kafka client properties is not supported",
            hint="move the key and its certificates into a PEM file, and name that in ssl.keystore.location",
        )
    location = values.get("ssl.keystore.location", values.get("ssl.certificate.location"))
    if not location:
        return
    content = _read(Path(location), "the key store")
    if b"-----BEGIN" not in content:
        steps = f"`openssl pkcs12 -in {quote(location)} -out client.pem -nodes`"
        if content.startswith(_JKS_MAGIC):
            steps = (
                f"`keytool -importkeystore -srckeystore {quote(location)} -destkeystore client.p12` and "
                "`openssl pkcs12 -in client.p12 -out client.pem -nodes`"
            )
        raise InvalidConfig(
            f"the key store {location} is not in PEM format",
            hint=f"run {steps}, and set ssl.keystore.location=client.pem",
        )
    try:
        # Without a password, OpenSSL would prompt for one on the terminal.
        context.load_cert_chain(location, values.get("ssl.key.location"), values.get("ssl.key.password", ""))
    except OSError:
        raise InvalidConfig(
            f"cannot load the private key for the certificate in {location}",
            hint="the key must be in that file or in ssl.key.location; an encrypted key needs ssl.key.password",
        ) from None
