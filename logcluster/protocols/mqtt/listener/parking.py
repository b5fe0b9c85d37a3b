"""Spools the messages that a client's receive maximum or quota keeps from its socket.

Each inbox sends up to the whole receive maximum, so a busy client with shared subscriptions leaves a surplus.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.protocols.connections.spool import Extent, Spool
from logcluster.protocols.mqtt.core.outgoing import Window
from logcluster.runtime.scope import TaskScope

_UNREADABLE: Final = MqttError(Reason.SERVER_UNAVAILABLE, "the broker cannot read its spool")


class Parking:
    """Moves a window's waiting entries to files and back. The shards keep their copies, so a failure loses nothing."""

    def __init__(
        self,
        window: Window,
        spool: Spool,
        user: str,
        *,
        scope: TaskScope,
        on_restored: Callable[[], None],
        on_failed: Callable[[MqttError], None],
    ) -> None:
        self._window, self._spool, self._user, self._scope = window, spool, user, scope
        self._on_restored, self._on_failed = on_restored, on_failed
        self._files: dict[str, Extent] = {}
        self._is_running = self._is_closed = False

    def wake(self, *, parks: bool = False) -> None:
        """Restore what the window asks for, and delete the files that it no longer needs."""
        if not (self._is_running or self._scope.is_closed):
            self._is_running = True
            self._scope.spawn(self._run(parks), name="parking")

    def close(self) -> None:
        self._is_closed = True
        self.wake()

    async def _run(self, parks: bool) -> None:
        window, spool = self._window, self._spool
        while True:
            needed = set() if self._is_closed else window.parked_files()
            if unused := next((path for path in self._files if path not in needed), None):
                await spool.remove(self._user, unused, self._files.pop(unused).size_bytes)
            elif (wanted := window.wanted_file) in needed:
                await self._restore(wanted)
                parks = False
            elif parks and not self._is_closed:
                parks = await self._park()
            else:
                self._is_running = False
                return

    async def _park(self) -> bool:
        """Return whether a file was written."""
        spool = self._spool
        async with spool.turns:
            if not (spool.has_room(self._user) and (items := self._window.parkable())):
                return False
            path = spool.new_path()
            extent = await spool.write(self._user, path, 0, bytearray().join(item[3] for item in items))
        if extent is None:
            await spool.remove(self._user, path, 0)
            return False
        self._files[path] = extent
        self._window.park(items, path)
        return True

    async def _restore(self, path: str) -> None:
        spool, extent = self._spool, self._files[path]
        await spool.reserve(self._user, extent.size_bytes)
        async with spool.turns:
            data = await spool.read(path, extent)
        spool.add_pending(self._user, -extent.size_bytes)
        if data is None:
            self._is_closed = True
            self._on_failed(_UNREADABLE)
        else:
            self._window.restore(path, data)
            self._on_restored()
