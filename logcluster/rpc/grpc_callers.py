"""Identifies the caller of each gRPC call, before any other interceptor. `callers.caller_of` returns the result.

gRPC does not expose connections, so a blocked caller is rejected at its next call, and its running calls are cancelled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from logcluster.model.caller import Caller
from logcluster.model.errors import AuthenticationFailed, Disconnected, LogClusterError
from logcluster.rpc.callers import CURRENT_CALLER, client_id_in, host_of
from logcluster.rpc.certificates import Certificates, der_of
from logcluster.rpc.interceptors import Behaviour, Handler, behaviour_of, replace_behaviour
from logcluster.wire.status import status_from_error

AUTHENTICATE: Final = "/logcluster.v1.AuthenticationService/Authenticate"
AUTHORIZATION_KEY: Final = "authorization"

Authorize = Callable[[str, Caller, bool], Awaitable[Caller]]
"""Told the `authorization` of a call, the caller as the connection tells it, and whether that is encrypted; returns the
caller that it is, or raises."""


class _Running(NamedTuple):
    caller: Caller
    certificate: bytes | None


class GrpcCallers:
    """The outermost interceptor of one gRPC server. All others, including the `Boundary`, depend on the caller.

    Args:
        authorize: if None, credentials in call metadata are ignored.
    """

    def __init__(self, certificates: Certificates | None = None, *, authorize: Authorize | None = None) -> None:
        self.certificates = certificates or Certificates()
        self.authorize = authorize
        self.origin_of: Callable[[int], str | None] = lambda port: None
        """From where somebody came who stands at this port of this machine, if it was passed on."""
        self.is_internal: Callable[[int], bool] | None = None
        """Set if the server has an external port. A call whose connection has already closed counts as external."""
        self._running: dict[asyncio.Timeout, _Running] = {}
        self.certificates.on_blocked(self._look_at_certificates)

    def intercept(self, method: str, handler: Handler) -> Handler:
        """See `Interceptor`."""
        # An old session must not keep anybody from getting a new one.
        authorize = None if method == AUTHENTICATE else self.authorize
        return replace_behaviour(handler, self._known(behaviour_of(handler), authorize, handler.response_streaming))

    def end_calls(self, is_welcome: Callable[[Caller], LogClusterError | None], *, grace_ms: int = 0) -> None:
        """End the running calls of those who are not welcome any more; `is_welcome` says why they are not.

        Args:
            grace_ms: so long they may still take.
        """
        for timer, running in list(self._running.items()):
            if is_welcome(running.caller) is not None:
                _end(timer, grace_ms)

    async def verify(self, context: Any) -> None:
        """Verify the credentials of a running call again.

        Raises:
            LogClusterError: a new call with these credentials would be refused.
        """
        _, caller = self._identify(context)
        if self.authorize is not None:
            await _authorized(self.authorize, caller, context)

    def _known(self, behaviour: Behaviour, authorize: Authorize | None, is_stream: bool) -> Behaviour:
        async def run(request: Any, context: Any) -> Any:
            if is_stream:
                # grpc.aio (1.85.1) would send this with the first write, and record it only when that has finished.
                # After a cancelled first write, `abort` sends it again, fails, and leaves the client without a status.
                await context.send_initial_metadata(())
            try:
                certificate, caller = self._identify(context)
                if authorize is not None:
                    caller = await _authorized(authorize, caller, context)
            except LogClusterError as error:
                request = None  # see `Boundary`: grpc.aio keeps the frames of an aborted call
                return await context.abort(*status_from_error(error))
            CURRENT_CALLER.set(caller)
            timer = asyncio.timeout(None)
            self._running[timer] = _Running(caller, certificate)
            try:
                async with timer:
                    work = behaviour(request, context)
                    request = None  # as above
                    return await work
            except TimeoutError:
                if not timer.expired():
                    raise
            finally:
                del self._running[timer]
            # What the call has done already, nobody knows.
            refusal = self._refusal(certificate)
            return await context.abort(
                *status_from_error(Disconnected(refusal.message, hint=refusal.hint, **refusal.facts))
            )

        return run

    def _identify(self, context: Any) -> tuple[bytes | None, Caller]:
        """What the connection tells.

        Raises:
            AuthenticationFailed: its certificate is shut out.
        """
        shown = context.auth_context().get("x509_pem_cert")
        certificate = der_of(shown[0]) if shown else None
        refusal = self.certificates.refusal_of(certificate)
        if refusal is not None:
            raise refusal
        peer = context.peer()
        address = host_of(peer)
        port = peer.rpartition(":")[2]
        if port.isdecimal():
            address = self.origin_of(int(port)) or address
        caller = self.certificates.caller(certificate, listener="grpc", address=address)
        is_external = self.is_internal is not None and not (port.isdecimal() and self.is_internal(int(port)))
        client_id = client_id_in(context.invocation_metadata() or ())
        return certificate, caller._replace(client_id=client_id, is_external=is_external)

    def _look_at_certificates(self) -> None:
        for timer, running in list(self._running.items()):
            if self.certificates.refusal_of(running.certificate) is not None:
                _end(timer)

    def _refusal(self, certificate: bytes | None) -> AuthenticationFailed:
        return self.certificates.refusal_of(certificate) or AuthenticationFailed("authenticate again")


async def _authorized(authorize: Authorize, caller: Caller, context: Any) -> Caller:
    """Who calls, if the metadata say something about it."""
    for key, value in context.invocation_metadata() or ():
        if key == AUTHORIZATION_KEY:
            is_encrypted = b"ssl" in context.auth_context().get("transport_security_type", ())
            return await authorize(str(value), caller, is_encrypted)
    return caller


def _end(timer: asyncio.Timeout, grace_ms: int = 0) -> None:
    due, planned = asyncio.get_running_loop().time() + grace_ms / 1000, timer.when()
    if not timer.expired() and (planned is None or due < planned):
        timer.reschedule(due)
