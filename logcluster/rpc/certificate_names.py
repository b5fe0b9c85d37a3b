"""Reads the hosts and purposes that a certificate is valid for, and matches hosts as a TLS client does."""

from __future__ import annotations

from collections.abc import Collection
from ipaddress import ip_address

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID


def host_names(chain: bytes) -> list[str]:
    """Return the DNS names and IP addresses among the subject alternative names of the first certificate.

    Raises:
        ValueError: `chain` does not contain a PEM certificate.
    """
    try:
        names = x509.load_pem_x509_certificate(chain).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return []
    return [*names.value.get_values_for_type(x509.DNSName), *map(str, names.value.get_values_for_type(x509.IPAddress))]


def missing_usages(chain: bytes) -> list[str]:
    """Return which of `serverAuth` and `clientAuth` the extended key usage of the first certificate excludes.

    Raises:
        ValueError: `chain` does not contain a PEM certificate.
    """
    try:
        usages = x509.load_pem_x509_certificate(chain).extensions.get_extension_for_class(x509.ExtendedKeyUsage)
    except x509.ExtensionNotFound:
        return []
    wanted = {"serverAuth": ExtendedKeyUsageOID.SERVER_AUTH, "clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH}
    return [name for name, oid in wanted.items() if oid not in usages.value]


def covers(names: Collection[str], host: str) -> bool:
    """Return whether one of the names matches the host. A wildcard matches one label, and needs two more after it."""
    try:
        return str(ip_address(host)) in names
    except ValueError:
        host = host.lower().removesuffix(".")
    parent = host.partition(".")[2]
    matching = {host, f"*.{parent}"} if "." in parent else {host}
    return any(name.lower() in matching for name in names)
