"""The checks of `logcluster doctor --config` on a node's machine: configuration, data directory, disk and limits."""

from __future__ import annotations

import asyncio
import os
import resource
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.cluster_checks import Check, failed, not_checked, passed, warned
from logcluster.model.errors import InvalidConfig
from logcluster.model.text import count_text
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import ThreadedDisk
from logcluster.runtime.interpreter import PLAIN, running_interpreter

if TYPE_CHECKING:
    from logcluster.config.node import NodeConfig
    from logcluster.config.sections import SecuritySection, TlsSection

MIB: Final = 1024 * 1024
GIB: Final = 1024 * MIB
DISK_FREE_BYTES_MIN: Final = 256 * MIB
"""Less, and the next segments do not fit."""
DISK_FREE_SHARE_WARNED: Final = 0.1
DAY_S: Final = 24 * 60 * 60
CERTIFICATE_DAYS_WARNED: Final = 14
"""Matches the alert. Automatic renewal happens earlier."""
OPEN_FILES_MIN: Final = 1_024
OPEN_FILES_WANTED: Final = 16_384
"""Every replica keeps its newest segment open, and every client its connections."""


def read_config(path: Path, environment: Mapping[str, str]) -> tuple[NodeConfig | None, Check]:
    """Load the configuration as `serve` would. Returns it, or None if it is invalid, with the check's result."""
    from logcluster.config import load

    try:
        config = load(path, environment=environment)
    except InvalidConfig as error:
        return None, failed(
            "config-file", str(path), error.message, error.hint or "correct the file; see docs/reference/settings.md"
        )
    return config, passed("config-file", str(path), f"node {config.node.id}: {', '.join(config.node.roles)}")


def node_checks(config: NodeConfig | None) -> list[Check]:
    """Data directory, disk and limits. Blocking: a disk may hang."""
    if config is None:
        names = ("data-directory", "disk-space")
        return [*(not_checked(name, "the configuration cannot be read") for name in names), open_files(), interpreter()]
    directory = Path(config.data.dir)
    found = [data_directory(directory), disk_space(directory), open_files(), interpreter()]
    if config.tls.is_on:
        found.append(certificate(config.tls, SystemClock().now_ms()))
        found += certificate_usage(config.tls) + certificate_host(config)
    if config.security.secret_file:
        found.append(cluster_secret(config.security.secret_file))
    return found


async def token_checks(config: NodeConfig | None, timeout_ms: int) -> list[Check]:
    """Run `issuer_keys` with a timeout, if the node accepts tokens."""
    if config is None or not config.security.oidc_issuer:
        return []
    security, worker = config.security, ThreadedDisk(threads_max=1, name="doctor")
    try:
        async with asyncio.timeout(timeout_ms / 1000):
            found = await worker.run(lambda: issuer_keys(security))
    except TimeoutError:
        problem = f"no response within {timeout_ms / 1000:g} s"
        return [failed("token-keys", security.oidc_jwks or security.oidc_issuer, problem, "docs/tokens.md#keys")]
    worker.close()
    return [found]


def issuer_keys(security: SecuritySection) -> Check:
    """Whether this machine gets the keys that bearer tokens are verified with. Blocking, for some seconds at most."""
    from logcluster.broker.authentication.issuer_keys import read_keys

    name, subject = "token-keys", security.oidc_jwks or security.oidc_issuer
    try:
        keys = read_keys(security)
    except InvalidConfig as error:
        return failed(name, subject, error.message, error.hint or "docs/tokens.md")
    return passed(name, subject, f"loaded {count_text(len(keys), 'key')} of the token issuer")


def cluster_secret(path: str) -> Check:
    """Check that `security.secret_file` is usable and not readable by other users."""
    from logcluster.rpc.cluster_secret import is_read_by_others, read_secrets

    name = "cluster-secret"
    try:
        read_secrets(path)
    except InvalidConfig as error:
        return failed(name, path, error.message, error.hint or "docs/security.md")
    if is_read_by_others(path):
        step = f"run `chmod o-rwx {path}`; anyone who has the secret has full access to the cluster"
        return warned(name, path, "readable by every user of this machine", step)
    return passed(name, path, "valid")


def certificate(files: TlsSection, now_ms: int) -> Check:
    """Whether the files of section `tls` can be used, and for how long."""
    from logcluster.rpc.grpc_keys import KEY_HINT, UNUSABLE_KEY, KeySupport
    from logcluster.rpc.node_tls import load_tls

    name, subject = "tls-certificate", files.cert_file
    try:
        loaded = load_tls(files)
    except InvalidConfig as error:
        return failed(name, subject, error.message, error.hint or "docs/security.md")
    days = (loaded.expires_at_s - now_ms / 1000) / DAY_S
    step = f"renew the certificate; a running node reloads it within tls.reload_interval_s={files.reload_interval_s}"
    if days <= 0:
        return failed(name, subject, f"expired {-days:.0f} days ago", step)
    if loaded.key_support is KeySupport.LOAD_ONLY:
        return warned(name, subject, UNUSABLE_KEY, KEY_HINT)
    if days < CERTIFICATE_DAYS_WARNED:
        return warned(name, subject, f"expires in {days:.0f} days", step)
    return passed(name, subject, f"matches its key, expires in {days:.0f} days")


def certificate_host(config: NodeConfig) -> list[Check]:
    """Warn if the node's certificate does not cover a host that it advertises. `certificate` reports a bad file."""
    from logcluster.rpc.certificate_names import covers, host_names

    path = config.tls.cert_file
    try:
        names = host_names(Path(path).read_bytes())
    except OSError, ValueError:
        return []
    hosts = [("advertised", config.listeners.public_host, "listeners.advertised_host", "clients and other nodes")]
    if config.advertised_ports:
        hosts.append(("external", config.external.host, "external.host", "outside clients"))
    return [
        warned(
            "tls-certificate",
            path,
            f"{path} does not cover the {kind} host {host}; it covers {', '.join(names) or 'no host'}",
            f"reissue the certificate with {host} as a subject alternative name, or correct {setting}; "
            f"otherwise {users} will reject this node",
        )
        for kind, host, setting, users in hosts
        if not covers(names, host)
    ]


def certificate_usage(files: TlsSection) -> list[Check]:
    """Warn if the node's certificate is not issued for the roles that it has in a handshake."""
    from logcluster.rpc.certificate_names import missing_usages

    try:
        missing = missing_usages(Path(files.cert_file).read_bytes())
    except OSError, ValueError:
        return []
    missing = [usage for usage in missing if usage == "serverAuth" or files.client_auth == "required"]
    if not missing:
        return []
    found = f"{files.cert_file} lacks the extended key usage {' and '.join(missing)}, so other nodes will reject it"
    step = "reissue the certificate with extendedKeyUsage=serverAuth,clientAuth; a node is both a server and a client"
    return [warned("tls-certificate", files.cert_file, found, step)]


def data_directory(directory: Path) -> Check:
    """Whether it exists, and this user may write to it."""
    name, subject = "data-directory", str(directory)
    if not directory.exists():
        parent = existing_parent(directory)
        if os.access(parent, os.W_OK | os.X_OK):
            step = "no action is needed for a new node; otherwise correct data.dir or mount the disk"
            return warned(name, subject, "does not exist", step)
        return failed(
            name, subject, f"does not exist, and {parent} is not writable", f"create it: mkdir -p {directory}"
        )
    if not directory.is_dir():
        return failed(name, subject, "is not a directory", "correct data.dir, or move the file away")
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            file.write(b"logcluster doctor")
    except OSError as error:
        step = "change its owner to the user that runs the node (chown), or mount it read-write; this check ran as "
        return failed(name, subject, f"is not writable: {error.strerror}", f"{step}user {os.geteuid()}")
    return passed(name, subject, "exists, writable")


def disk_space(directory: Path) -> Check:
    """Whether there is room for what is to come."""
    name, subject = "disk-space", str(directory)
    try:
        usage = shutil.disk_usage(existing_parent(directory))
    except OSError as error:
        return failed(
            name, subject, f"cannot be determined: {error.strerror}", "check that the disk is mounted and healthy"
        )
    share = usage.free / usage.total if usage.total else 0.0
    found = f"{usage.free / GIB:.1f} GiB free of {usage.total / GIB:.1f} ({share:.0%})"
    step = "reduce retention (retention.ms, retention.bytes), or enlarge the disk"
    if usage.free < DISK_FREE_BYTES_MIN:
        return failed(name, subject, found, step)
    if share < DISK_FREE_SHARE_WARNED:
        return warned(name, subject, found, step)
    return passed(name, subject, found)


def open_files() -> Check:
    """How many files a process that is started from here may have open."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    found = f"{limit_text(soft)}, may be raised to {limit_text(hard)}" if soft != hard else limit_text(soft)
    step = (
        f"raise the node's limit with LimitNOFILE= in its systemd unit, the runtime's nofile limit in a container, "
        f"or ulimit -n {OPEN_FILES_WANTED} in a shell"
    )
    if soft == resource.RLIM_INFINITY or soft >= OPEN_FILES_WANTED:
        return passed("open-files", "", found)
    if soft < OPEN_FILES_MIN:
        return failed("open-files", "", found, step)
    return warned("open-files", "", found, step)


def interpreter() -> Check:
    """Whether this Python was built to be fast."""
    running = running_interpreter()
    if running.kind != PLAIN:
        return passed("interpreter", "", str(running))
    step = (
        "use a profile-guided build: from Debian, Docker or conda-forge, or configured with "
        "--enable-optimizations --with-lto"
    )
    return warned("interpreter", "", f"{running}: a broker uses 14 to 20 % more CPU time on this build", step)


def limit_text(value: int) -> str:
    """A limit as people read it."""
    return "unlimited" if value == resource.RLIM_INFINITY else str(value)


def existing_parent(path: Path) -> Path:
    """The path itself, or the nearest directory above it that exists."""
    while not path.exists() and path != path.parent:
        path = path.parent
    return path
