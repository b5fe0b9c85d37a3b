"""Errors of tiered storage. `logcluster.model.errors` exports them with the rest of the tree."""

from __future__ import annotations

from logcluster.model.error_families import CorruptionError, UnavailableError


class RemoteStorageUnavailable(UnavailableError):
    """The object store that holds the requested records cannot be used now."""

    code = 1060
    retriable = True
    definite = True
    default_hint = "`logcluster doctor` shows why; recent records can still be written and read"


class RemoteDataDamaged(CorruptionError):
    """The object that holds the requested records is missing from the object store, or fails its checksum."""

    code = 1061
    retriable = False
    definite = True
    default_hint = "restore the object in the store, or continue reading after the damaged offsets"
