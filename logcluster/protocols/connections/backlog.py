"""The output of a connection that waits behind its full transport: first in a spool file, then in memory."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from logcluster.model.limits import KIB
from logcluster.protocols.connections.socket import ClientSocket
from logcluster.protocols.connections.spool import Extent, Spool
from logcluster.runtime.scope import TaskScope

SPOOLED_BYTES_MIN: Final = 4 * KIB
EXTENT_BYTES_MAX: Final = 512 * KIB


class SpooledBacklog:
    """Implements `Backlog`. One task at a time moves its bytes, which keeps their order.

    Args:
        on_progress: called when bytes have left memory.
        on_drained: called when everything is written and the transport has room again.
    """

    def __init__(
        self,
        socket: ClientSocket,
        spool: Spool,
        user: str,
        *,
        scope: TaskScope,
        on_progress: Callable[[], None],
        on_drained: Callable[[], None],
    ) -> None:
        self._socket, self._spool, self._user, self._scope = socket, spool, user, scope
        self._on_progress, self._on_drained = on_progress, on_drained
        self._tail = bytearray()
        self._extents: deque[Extent] = deque()
        self._path: str | None = None
        self._file_bytes = self._position = self._pending_bytes = 0
        self._is_running = False

    @property
    def memory_bytes(self) -> int:
        return len(self._tail)

    @property
    def spooled_bytes(self) -> int:
        return self._file_bytes - self._position

    def append(self, data: memoryview) -> None:
        self._tail += data
        self._recount()
        self.wake()

    def wake(self) -> None:
        if not self._is_running and self._has_work() and not self._scope.is_closed:
            self._is_running = True
            self._scope.spawn(self._run(), name="backlog")

    def _has_work(self) -> bool:
        return not self._socket.is_paused or self._socket.transport.is_closing() or self._may_spool()

    def _may_spool(self) -> bool:
        return bool(self._pending_bytes) and self._spool.has_room(self._user)

    def _recount(self) -> None:
        size_bytes = len(self._tail) if len(self._tail) >= SPOOLED_BYTES_MIN else 0
        self._spool.add_pending(self._user, size_bytes - self._pending_bytes)
        self._pending_bytes = size_bytes
        self._on_progress()

    async def _run(self) -> None:
        socket = self._socket
        while not socket.transport.is_closing() and (socket.is_paused or self._extents or self._tail):
            if not self._has_work():
                self._is_running = False
                return
            async with self._spool.turns:
                await self._step()
            self._recount()
        socket.end_backlog()
        self._tail.clear()
        self._recount()
        if not socket.transport.is_closing():
            self._on_drained()
        if self._path is not None:
            await self._spool.remove(self._user, self._path, self._file_bytes)

    async def _step(self) -> None:
        if not self._socket.is_paused and not self._extents:
            del self._tail[: self._socket.fill(memoryview(self._tail[:EXTENT_BYTES_MAX]))]
        elif self._may_spool():
            await self._spool_tail()
        elif not self._socket.is_paused:
            await self._send_spooled()

    async def _spool_tail(self) -> None:
        self._path = self._path or self._spool.new_path()
        extent = await self._spool.write(self._user, self._path, self._file_bytes, self._tail[:EXTENT_BYTES_MAX])
        if extent is not None:
            self._extents.append(extent)
            self._file_bytes += extent.size_bytes
            del self._tail[: extent.size_bytes]

    async def _send_spooled(self) -> None:
        """What the transport does not take is read again later, so a client that stalls again holds no memory."""
        assert self._path is not None, "extents are in a file"
        extent = self._extents[0]
        if (data := await self._spool.read(self._path, extent)) is None:
            self._socket.transport.abort()  # unacknowledged messages are delivered again
            return
        self._position += self._socket.fill(memoryview(data)[self._position - extent.position :])
        if self._position == extent.position + extent.size_bytes:
            self._extents.popleft()
