"""The functions of `logcluster.apps.backup` for programs without an event loop.

They take a client from `logcluster.sync.connect`, and the options of their asynchronous forms. `on_progress` is called
on the client's thread.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from logcluster.apps.backup import create, restore, upkeep
from logcluster.apps.backup.manifest import BackupFacts
from logcluster.apps.backup.stores import Location
from logcluster.sync.blocking import behind
from logcluster.sync.client import BlockingClient
from logcluster.sync.loop_thread import thread

__all__ = ["create_backup", "list_backups", "prune_backups", "restore_backup", "verify_backups"]


def create_backup(client: BlockingClient, location: Location, **options: Any) -> BackupFacts:
    """Back up a running cluster."""
    return _wait(create.create_backup(behind(client), location, **options))


def restore_backup(client: BlockingClient, location: Location, **options: Any) -> restore.RestoreResult:
    """Restore a backup into a running cluster without records."""
    return _wait(restore.restore_backup(behind(client), location, **options))


def list_backups(location: Location, **options: Any) -> list[upkeep.BackupStatus]:
    """Return the complete backups of a location, oldest first."""
    return _wait(upkeep.list_backups(location, **options))


def verify_backups(location: Location, **options: Any) -> list[upkeep.BackupStatus]:
    """Check every file of every backup."""
    return _wait(upkeep.verify_backups(location, **options))


def prune_backups(location: Location, **options: Any) -> upkeep.PruneResult:
    """Delete old backups, and the files that no remaining backup uses."""
    return _wait(upkeep.prune_backups(location, **options))


def _wait[Result](work: Coroutine[Any, Any, Result]) -> Result:
    thread.hold()
    try:
        return thread.run(work)
    finally:
        thread.let_go()
