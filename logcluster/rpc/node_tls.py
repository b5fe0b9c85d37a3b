"""TLS for a node: one certificate for its listeners and its connections to other nodes, reloaded while it runs.

Invariant: the files in use are one consistent set. A new set is loaded separately and replaces the old one as a whole,
for handshakes that start afterwards. A set that cannot be loaded is only counted and logged.

Loading into a context that is in use does not work: it loses the old key if the new one does not match, and it never
removes a CA. `listener_context` and `grpc_certificate` pass each handshake to the current set instead.
"""

from __future__ import annotations

import ssl
from dataclasses import dataclass
from datetime import UTC, datetime
from types import TracebackType
from typing import Final, NamedTuple, Self

import grpc

from logcluster.config.sections import TlsSection
from logcluster.model.errors import InvalidConfig
from logcluster.model.tls import Tls
from logcluster.rpc.grpc_certificate import CertificateFetcher
from logcluster.rpc.grpc_keys import KEY_HINT, UNUSABLE_KEY, KeySupport, key_support
from logcluster.rpc.listener_context import ListenerContext, empty_server_context
from logcluster.rpc.tls import client_context, load_authorities, load_identity, read_file
from logcluster.runtime import logs
from logcluster.runtime.clock import Clock, block_ms
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope

LOADS_MAX: Final = 3
"""Tries to catch three files at rest; whoever renews them may be in the middle of it."""
PREFIX: Final = "tls."

log = logs.get_logger("tls")


class Contents(NamedTuple):
    """The bytes of the three files."""

    certificate: bytes
    key: bytes
    authorities: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedTls:
    """One consistent set of files, ready for use."""

    contents: Contents
    server: ssl.SSLContext
    client: ssl.SSLContext
    grpc: grpc.ServerCertificateConfiguration
    expires_at_s: float
    """Seconds since 1970, of the certificate of the chain that expires first."""
    key_support: KeySupport


def as_client(files: TlsSection) -> Tls:
    """Return the client configuration for connections to other nodes, with the same files."""
    return Tls(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)


def read_contents(files: TlsSection) -> Contents:
    """Read the files.

    Raises:
        InvalidConfig: one cannot be read, or is of another kind.
    """
    return Contents(
        read_file(f"{PREFIX}cert_file", files.cert_file),
        read_file(f"{PREFIX}key_file", files.key_file),
        read_file(f"{PREFIX}ca_file", files.ca_file),
    )


def load_tls(files: TlsSection) -> LoadedTls:
    """Load the files; blocking.

    Raises:
        InvalidConfig: a file is bad, or the key is not the certificate's; says which, and what to do.
    """
    before = read_contents(files)
    for _ in range(LOADS_MAX):
        outcome: LoadedTls | InvalidConfig
        try:
            outcome = _load(files, before)
        except InvalidConfig as error:
            outcome = error
        # A certificate of yesterday with a key of today is nobody's mistake.
        contents = read_contents(files)
        if contents == before:
            if isinstance(outcome, InvalidConfig):
                raise outcome
            return outcome
        before = contents
    raise InvalidConfig(
        "tls: the files kept changing while they were being read",
        hint="check which process writes to the certificate files",
    )


def _server_context(files: TlsSection) -> ssl.SSLContext:
    server = empty_server_context()
    load_identity(server, files.cert_file, files.key_file, prefix=PREFIX)
    if files.client_auth == "required":
        load_authorities(server, files.ca_file, prefix=PREFIX)
        server.verify_mode = ssl.CERT_REQUIRED
    return server


def _load(files: TlsSection, contents: Contents) -> LoadedTls:
    loaded = LoadedTls(
        contents=contents,
        server=_server_context(files),
        client=client_context(as_client(files), prefix=PREFIX),
        grpc=grpc.ssl_server_certificate_configuration(
            [(contents.key, contents.certificate)], root_certificates=contents.authorities
        ),
        expires_at_s=expiry(contents.certificate),
        key_support=key_support(contents.certificate),
    )
    # gRPC would keep its previous certificate and CAs while the other ports changed theirs.
    if loaded.key_support is KeySupport.NONE:
        raise InvalidConfig(f"{PREFIX}cert_file: gRPC cannot load the key of {files.cert_file}", hint=KEY_HINT)
    return loaded


def expiry(certificates: bytes) -> float:
    """When the first of these PEM certificates expires, in seconds since 1970.

    Raises:
        InvalidConfig: they cannot be read.
    """
    from cryptography import x509  # nodes without TLS do not wait for it

    try:
        return min(found.not_valid_after_utc.timestamp() for found in x509.load_pem_x509_certificates(certificates))
    except ValueError as error:
        raise InvalidConfig(f"{PREFIX}cert_file: no readable certificate: {error}") from error


class NodeTls:
    """The certificate of one node. Inside `async with`, it is reloaded when its files change.

    Raises:
        InvalidConfig: the files cannot be loaded; see `load_tls`.
    """

    def __init__(self, files: TlsSection, *, clock: Clock, disk: DiskExecutor) -> None:
        self._files = files
        self._clock = clock
        self._disk = disk
        self._scope = TaskScope("tls")
        self._problem = ""
        self.reload_failures = 0
        """Looks at the files that found something which cannot be used."""
        self._current = load_tls(files)
        self.server_context = self._listener_context(ssl.CERT_REQUIRED)
        """For the lane's listener; serves every handshake with what is then current."""
        self._tell(is_reload=False)

    @property
    def expires_at_s(self) -> float:
        """When the certificate in use expires, in seconds since 1970."""
        return self._current.expires_at_s

    def http_context(self) -> ssl.SSLContext:
        """For the HTTP port. Nobody has to have a certificate there: probes have none."""
        return self._listener_context(ssl.CERT_OPTIONAL)

    def client_context(self) -> ssl.SSLContext:
        """For the next connection to another node."""
        return self._current.client

    def grpc_credentials(self) -> grpc.ServerCredentials:
        """For one port of a gRPC server, which then serves every handshake with the current certificate."""
        verifies_clients = self._files.client_auth == "required"
        fetcher = CertificateFetcher(
            lambda: self._current.grpc, verifies_clients=verifies_clients, clock=self._clock, block_ms=block_ms
        )
        return grpc.dynamic_ssl_server_credentials(
            fetcher.served,
            fetcher,  # type: ignore[arg-type]  # the stubs omit None, which gRPC documents
            require_client_authentication=verifies_clients,
        )

    async def look(self) -> None:
        """See whether the files have changed, and use them if they are good. Cancellation: atomic."""
        try:
            found = await self._disk.run(self._load_changed)
        except InvalidConfig as error:
            self.reload_failures += 1
            if error.message != self._problem:
                self._problem = error.message
                log.warning("tls_reload_failed", error=error.message, hint=error.hint, in_use_until=self._until())
            return
        self._problem = ""
        if found is not None:
            self._current = found
            self._tell(is_reload=True)

    def _load_changed(self) -> LoadedTls | None:
        if read_contents(self._files) == self._current.contents:
            return None
        return load_tls(self._files)

    def _listener_context(self, with_client_auth: ssl.VerifyMode) -> ssl.SSLContext:
        verify_mode = with_client_auth if self._files.client_auth == "required" else ssl.CERT_NONE
        return ListenerContext(lambda: self._current.server, verify_mode=verify_mode, clock=self._clock)

    def _tell(self, *, is_reload: bool) -> None:
        path, expires, client_auth = self._files.cert_file, self._until(), self._files.client_auth
        if self.expires_at_s <= self._clock.now_ms() / 1000:
            log.warning("tls_certificate_expired", cert_file=path, expires=expires, client_auth=client_auth)
        elif is_reload:
            log.info("tls_certificate_reloaded", cert_file=path, expires=expires, client_auth=client_auth)
        else:
            log.info("tls_certificate_loaded", cert_file=path, expires=expires, client_auth=client_auth)
        if self._current.key_support is KeySupport.LOAD_ONLY:
            log.warning("tls_key_unsupported", cert_file=path, hint=f"{UNUSABLE_KEY}; {KEY_HINT}")

    def _until(self) -> str:
        return datetime.fromtimestamp(self.expires_at_s, tz=UTC).isoformat()

    async def _watch(self) -> None:
        while True:
            await self._clock.sleep_ms(self._files.reload_interval_s * 1000)
            await self.look()

    async def __aenter__(self) -> Self:
        self._scope.spawn(self._watch(), name="watch")
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._scope.close()
