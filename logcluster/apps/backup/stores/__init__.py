"""Where backups are kept: a folder, or a bucket of an S3 service."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TypeAlias
from urllib.parse import unquote, urlsplit

from logcluster.apps.backup.stores.folder import FolderStore
from logcluster.apps.backup.stores.s3 import S3Store
from logcluster.apps.backup.stores.store import Store
from logcluster.model.errors import InvalidConfig
from logcluster.runtime.disk import ThreadedDisk

Location: TypeAlias = "str | os.PathLike[str] | Store"
_HINT = "give a folder, or s3://BUCKET/PREFIX"


@asynccontextmanager
async def open_store(location: Location, *, endpoint: str | None = None) -> AsyncIterator[Store]:
    """Open the store at a location, without reading or writing anything.

    Raises:
        InvalidConfig: the location or the endpoint is invalid, or S3 lacks its package or credentials.
    """
    if isinstance(location, Store):
        yield location
        return
    text = os.fspath(location)
    disk = ThreadedDisk(threads_max=8, name="backup")
    try:
        if text.startswith("s3://"):
            yield S3Store(text, endpoint=endpoint, environment=os.environ, disk=disk)
        elif endpoint is not None:
            raise InvalidConfig("an endpoint applies only to a location that starts with s3://", hint=_HINT)
        else:
            yield FolderStore(_folder(text), disk=disk)
    finally:
        disk.close()


def _folder(text: str) -> Path:
    if text.startswith("file:///"):
        return Path(unquote(urlsplit(text).path))
    if "://" in text or text.startswith("s3:"):
        raise InvalidConfig(f"unsupported backup location of type {text.partition(':')[0]!r}", hint=_HINT)
    if not text or "\0" in text:
        raise InvalidConfig(f"{text!r} is not a valid backup location", hint=_HINT)
    return Path(text)
