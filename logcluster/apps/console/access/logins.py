"""Decides as whom a request reaches the cluster, and owns the viewers of all who are logged in."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from logcluster.apps.console.access.sessions import SESSION_IDLE_MS, Sessions, Signer
from logcluster.apps.console.access.viewer import Connect, Credentials, Viewer
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.web.authorization import throttled_name
from logcluster.apps.web.throttle import LoginThrottle
from logcluster.model.errors import (
    AuthenticationFailed,
    BrokerNotAvailable,
    ClusterAuthorizationFailed,
    LogClusterError,
    RequestError,
)
from logcluster.model.printable import printable

if TYPE_CHECKING:
    from logcluster.apps.console.options import ConsoleOptions
    from logcluster.apps.overview.history import History
    from logcluster.runtime.clock import Clock
    from logcluster.runtime.entropy import Entropy

LOGINS_MAX: Final = 100
TOOL_IDLE_MS: Final = 5 * 60_000
"""Tools never log out, and each new token is another login."""
UPKEEP_INTERVAL_MS: Final = 2_000
RECONNECT_MS: Final = 1_000
RECHECK_USERS_MS: Final = 10_000
"""How long it is remembered that the cluster has users, so that strangers cannot make the console connect at will."""
RECORDER_RETRY_MS: Final = 30_000

log = logging.getLogger("logcluster.console")


class LoginRequired(Exception):
    """The cluster has users, and the request has no valid session."""


class WrongCredentials(InvalidInput):
    """The cluster has rejected a password or token."""


class Logins:
    """The sessions and viewers of a console.

    Args:
        recorder: The credentials with which charts are recorded while nobody is logged in. They serve no request.
    """

    def __init__(
        self, connect: Connect, options: ConsoleOptions, clock: Clock, entropy: Entropy, recorder: Credentials
    ) -> None:
        self.signer = Signer(entropy.random_id() + entropy.random_id())
        self._connect = connect
        self._options = options
        self._clock = clock
        self._entropy = entropy
        self._sessions = Sessions()
        self._viewers: dict[str, Viewer] = {}
        self._recorder_credentials = recorder
        self._recorder: Viewer | None = None
        self._recorder_retry_ms = 0
        self._anonymous: Viewer | None = None
        self._anonymous_lock = asyncio.Lock()
        self._refusal: Exception | None = None
        self._refusal_until_ms = 0
        self._logged_failure = ""
        self._throttle = LoginThrottle()
        self._tool_logins: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def new_session_id(self) -> str:
        return (self._entropy.random_id() + self._entropy.random_id()).hex()

    async def viewer_of(self, session_id: str) -> Viewer:
        """The viewer of a session, or the anonymous one if the cluster has no users.

        Raises:
            LoginRequired: The cluster has users, and the session is not valid.
            InvalidInput: The cluster has no users, and the options forbid showing it.
            LogClusterError: The cluster is unreachable.
        """
        login = self._sessions.use(session_id, self._clock.monotonic_ms())
        if login is not None and (viewer := self._viewers.get(login)) is not None:
            if await viewer.verify():
                return viewer
            await self._revoke(login, viewer)
        viewer = await self._anonymous_viewer()
        if not self._options.allows_anonymous:
            raise InvalidInput(
                "this cluster has no users, so anyone who can reach the console would have full access to it",
                hint="create a user with `logcluster user create NAME`, or start the console with `--allow-anonymous`",
                status=403,
            )
        return viewer

    async def viewer_with(self, credentials: Credentials, address: str) -> Viewer:
        """The viewer of a tool that sends its credentials with each request. A cluster without users accepts any.

        Raises:
            LoginRequired: The credentials are wrong.
            InvalidInput: There were too many failed attempts, or as in `viewer_of`.
            LogClusterError: The cluster is unreachable.
        """
        session_id = self.signer.sign("tool", json.dumps(sorted(credentials.items())))
        async with self._tool_logins.setdefault(session_id, asyncio.Lock()):  # concurrent requests share one login
            # Known credentials wait too, or passwords could be tried against them at any speed.
            self._admit(credentials, address)
            self._throttle.refund(address, throttled_name(credentials))
            if self._sessions.use(session_id, self._clock.monotonic_ms()) is None:
                with contextlib.suppress(LoginRequired):
                    return await self.viewer_of("")
                try:
                    return await self._start_session(session_id, credentials, address, TOOL_IDLE_MS)
                except WrongCredentials:
                    raise LoginRequired from None
        return await self.viewer_of(session_id)

    def history_of(self, viewer: Viewer) -> History:
        """The recorded history if nothing is hidden from the viewer; otherwise the viewer's own.

        A recorded sum would reveal the part that the viewer may not see.
        """
        if self._recorder is not None and viewer.sees_all_figures:
            return self._recorder.monitor.history
        return viewer.monitor.history

    async def log_in(self, credentials: Credentials, address: str) -> str:
        """Check the credentials against the cluster, and return the ID of a new session.

        Raises:
            InvalidInput: The credentials are wrong, or there were too many failed attempts.
            LogClusterError: The cluster is unreachable.
        """
        session_id = self.new_session_id()
        viewer = await self._start_session(session_id, credentials, address, SESSION_IDLE_MS)
        viewer.checks_scope = bool(self._recorder_credentials)
        viewer.start_monitor()
        return session_id

    async def _start_session(self, session_id: str, credentials: Credentials, address: str, idle_ms: int) -> Viewer:
        login = self.signer.sign("login", json.dumps(sorted(credentials.items())))
        fresh = await self._authenticate(credentials, address)
        if (known := self._viewers.get(login)) is not None and not await known.verify():
            await self._revoke(login, known)
        if login not in self._viewers and len(self._viewers) >= LOGINS_MAX:
            await fresh.close()
            raise InvalidInput(f"{LOGINS_MAX} users are logged in, which is the limit", status=503)
        self._sessions.start(session_id, login, self._clock.monotonic_ms(), idle_ms)
        if (viewer := self._viewers.setdefault(login, fresh)) is not fresh:
            await fresh.close()
        log.info("%s logged in from %s", printable(fresh.caller.principal), printable(address))
        return viewer

    def log_out(self, session_id: str) -> None:
        self._sessions.end(session_id)

    def _admit(self, credentials: Credentials, address: str) -> None:
        if wait_s := self._throttle.admit(address, throttled_name(credentials), self._clock.monotonic_ms()):
            raise InvalidInput("too many failed logins", hint=f"try again in {wait_s} s", status=429)

    async def _authenticate(self, credentials: Credentials, address: str) -> Viewer:
        user = credentials.get("user")
        self._admit(credentials, address)
        try:
            viewer = await Viewer.open(self._connect, credentials, self._clock)
        except RequestError as error:
            log.warning("a login from %s failed", printable(address))
            reason = "the token was not accepted" if user is None else "the user name or password is wrong"
            raise WrongCredentials(reason, status=403) from error
        except LogClusterError as error:
            raise self._for_strangers(error) from None
        self._throttle.refund(address, throttled_name(credentials))
        # A cluster without users may accept any credentials. Such a session must not outlive that state.
        if not viewer.caller.rights_apply:
            await viewer.close()
            self._refusal = None
            raise InvalidInput("this cluster has no users, so there is no login", status=409)
        return viewer

    async def _revoke(self, login: str, viewer: Viewer) -> None:
        if self._viewers.get(login) is viewer:
            self._sessions.end_login(login)
            self._refusal_until_ms = 0  # the last user may have been deleted
            await self._viewers.pop(login).close()

    async def _anonymous_viewer(self) -> Viewer:
        """The viewer of a cluster without users. It is closed once there is one: its certificate may have rights."""
        async with self._anonymous_lock:
            if self._anonymous is not None and not await self._anonymous.verify():
                revoked, self._anonymous = self._anonymous, None
                await revoked.close()
            if self._anonymous is None and (
                self._refusal is None or self._clock.monotonic_ms() >= self._refusal_until_ms
            ):
                await self._connect_anonymously()
            if self._anonymous is None:
                raise (self._refusal or LoginRequired()).with_traceback(None)
            return self._anonymous

    async def _connect_anonymously(self) -> None:
        try:
            viewer = await Viewer.open(self._connect, {}, self._clock)
        except AuthenticationFailed, ClusterAuthorizationFailed:
            self._refuse(LoginRequired(), RECHECK_USERS_MS)
        except LogClusterError as error:
            self._refuse(self._for_strangers(error), RECONNECT_MS)
        else:
            if not viewer.caller.is_open:
                self._refuse(LoginRequired(), RECHECK_USERS_MS)
                await viewer.close()
            else:
                self._anonymous, self._refusal = viewer, None
                viewer.start_monitor()

    def _for_strangers(self, error: LogClusterError) -> LogClusterError:
        """A console that other machines can reach tells the brokers' addresses only to its log."""
        if self._options.allows_anonymous:
            return error
        if error.message != self._logged_failure:
            self._logged_failure = error.message
            log.warning("cannot connect to the cluster: %s", printable(error.message))
        return BrokerNotAvailable("the console cannot connect to the cluster", hint="its log has the reason")

    def _refuse(self, error: Exception, for_ms: int) -> None:
        self._refusal, self._refusal_until_ms = error, self._clock.monotonic_ms() + for_ms

    async def run(self) -> None:
        """Keep the charts recording, and disconnect users whose last session and job have ended."""
        while True:
            if not isinstance(self._refusal, LoginRequired):
                with contextlib.suppress(LoginRequired, LogClusterError):
                    await self._anonymous_viewer()
            if self._recorder_credentials and isinstance(self._refusal, LoginRequired):
                await self._keep_recorder()
            for login, viewer in list(self._viewers.items()):
                if viewer.jobs.task_count:
                    is_kept = await viewer.verify()
                else:
                    is_kept = login in self._sessions.expire(self._clock.monotonic_ms())
                if not is_kept:
                    await self._revoke(login, viewer)
            await self._clock.sleep_ms(UPKEEP_INTERVAL_MS)

    async def _keep_recorder(self) -> None:
        if self._clock.monotonic_ms() < self._recorder_retry_ms:
            return
        self._recorder_retry_ms = self._clock.monotonic_ms() + RECORDER_RETRY_MS
        if self._recorder is not None:
            if await self._recorder.verify():
                return
            revoked, self._recorder = self._recorder, None
            await revoked.close()
        try:
            self._recorder = await Viewer.open(self._connect, self._recorder_credentials, self._clock)
        except LogClusterError as error:
            log.warning("charts are recorded only while a user is logged in: %s", printable(error.message))
        else:
            self._recorder.start_monitor()

    async def close(self) -> None:
        """Disconnect everybody."""
        for viewer in (*self._viewers.values(), self._anonymous, self._recorder):
            if viewer is not None:
                await viewer.close()
