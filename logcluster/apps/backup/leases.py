"""Marks a backup as running, so that pruning does not delete the files that it writes or builds on."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from logcluster.apps.backup.manifest import BACKUP_ID, RUNNING
from logcluster.apps.backup.stores.store import Store
from logcluster.model.errors import BackupRefused, BackupStoreFailed
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope

RENEWAL_MS: Final = 60_000
EXPIRY_MS: Final = 15 * 60_000


class Lease:
    """The file that says when a running backup last showed a sign of life."""

    def __init__(self, store: Store, backup_id: str, clock: Clock) -> None:
        self.name = f"{RUNNING}/{backup_id}"
        self._store = store
        self._clock = clock
        self._renewed_ms = clock.now_ms()

    def check(self) -> None:
        """Raise `BackupRefused` if the lease has expired at any time."""
        if self._clock.now_ms() - self._renewed_ms > EXPIRY_MS - RENEWAL_MS:
            raise BackupRefused(
                "the backup was suspended for so long that its files may have been pruned",
                hint="run the backup again",
            )

    async def renew(self) -> None:
        self.check()
        now_ms = self._clock.now_ms()
        await self._store.put(self.name, b"%d\n" % now_ms)
        self.check()
        self._renewed_ms = now_ms

    async def keep(self) -> None:
        with suppress(BackupRefused):  # the backup finds that out itself, before it writes its manifest
            while True:
                await self._clock.sleep_ms(RENEWAL_MS)
                with suppress(BackupStoreFailed):
                    await self.renew()


@asynccontextmanager
async def holding_lease(store: Store, backup_id: str, clock: Clock) -> AsyncIterator[Lease]:
    lease = Lease(store, backup_id, clock)
    await lease.renew()
    try:
        async with TaskScope("backup") as scope:
            scope.spawn(lease.keep(), name="lease")
            yield lease
    finally:
        with suppress(BackupStoreFailed):  # it expires
            await store.delete(lease.name)


async def expired_leases(store: Store, now_ms: int) -> list[str]:
    """Return the names of the leases that killed backups left behind.

    Raises:
        BackupRefused: a backup is running.
    """
    expired = []
    for name in [name async for name, _ in store.files(RUNNING)]:
        backup_id = name.removeprefix(f"{RUNNING}/")
        data = await store.get(name, size_bytes_max=32) if BACKUP_ID.fullmatch(backup_id) else None
        if data is None:
            continue
        if data.strip().isdigit() and now_ms - int(data) <= EXPIRY_MS:
            raise BackupRefused(
                f"backup {backup_id} is running",
                hint=f"prune when it is complete, or {EXPIRY_MS // 60_000} minutes after it was killed",
            )
        expired.append(name)
    return expired
