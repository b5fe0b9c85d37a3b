"""Backs up a running cluster to a folder or an S3 bucket, and restores it. `blocking` has the same functions."""

from logcluster.apps.backup.create import create_backup
from logcluster.apps.backup.manifest import BackupFacts
from logcluster.apps.backup.progress import Progress
from logcluster.apps.backup.restore import RestoreResult, restore_backup
from logcluster.apps.backup.upkeep import BackupStatus, PruneResult, list_backups, prune_backups, verify_backups

__all__ = [
    "BackupFacts",
    "BackupStatus",
    "Progress",
    "PruneResult",
    "RestoreResult",
    "create_backup",
    "list_backups",
    "prune_backups",
    "restore_backup",
    "verify_backups",
]
