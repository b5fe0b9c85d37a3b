"""Errors of backup and restore. `logcluster.model.errors` exports them with the rest of the tree."""

from __future__ import annotations

from logcluster.model.error_families import CorruptionError, RequestError, UnavailableError


class TopicBeingRestored(UnavailableError):
    """The topic is being restored from a backup, and cannot be read or written until that is complete."""

    code = 1030
    retriable = True
    definite = True
    default_hint = "wait for the restore; if it was interrupted, run `logcluster backup restore LOCATION` again"


class BackupDamaged(CorruptionError):
    """A file of the backup is missing, or does not match its checksum."""

    code = 1031
    retriable = False
    definite = True
    default_hint = (
        "`logcluster backup verify LOCATION` shows which backups are intact, and "
        "`logcluster backup create LOCATION --full` makes one that uses no earlier files"
    )


class BackupRefused(RequestError):
    """The backup or restore cannot be carried out with this location and this cluster."""

    code = 1032
    retriable = False
    definite = True


class BackupStoreFailed(UnavailableError):
    """The folder or bucket of a backup cannot be read or written."""

    code = 1033
    retriable = False
    definite = False
