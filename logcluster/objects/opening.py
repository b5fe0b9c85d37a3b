"""Opens the object store of tiered storage."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from logcluster.model.errors import InvalidConfig, RemoteStorageUnavailable
from logcluster.model.tiering.location import URL_HINT, parse_bucket_url, parse_folder_url
from logcluster.objects.bucket import Bucket, Purpose
from logcluster.objects.bucket_store import BucketStore
from logcluster.objects.folder_store import FolderStore

_TIERING: Final = Purpose(
    error=RemoteStorageUnavailable,
    endpoint_option="tiering.endpoint",
    instance_hint="to use the identity of the machine or pod instead, set tiering.instance_credentials=true",
    no_bucket_hint="check its name; create the bucket only if the cluster has never uploaded to it",
    without_obstore="tiered storage in a bucket requires the obstore package",
    install_hint="run `pip install 'logcluster[server]'`",
)


def open_object_store(
    url: str, *, endpoint: str = "", instance_credentials: bool = False, environment: Mapping[str, str] = os.environ
) -> FolderStore | BucketStore:
    """Open a store without reading or writing anything. The caller closes it. The arguments are those of `[tiering]`.

    Raises:
        InvalidConfig: the URL or the endpoint is invalid, or a bucket lacks credentials or obstore.
    """
    if (folder := parse_folder_url(url)) is not None:
        return FolderStore(Path(folder))
    location = parse_bucket_url(url)
    if location is None:
        raise InvalidConfig("the URL of the object store is invalid", hint=URL_HINT)
    return BucketStore(
        Bucket(
            location, _TIERING, endpoint=endpoint, environment=environment, instance_credentials=instance_credentials
        )
    )
