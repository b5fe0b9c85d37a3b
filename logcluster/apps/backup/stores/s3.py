"""A backup store in a bucket of Amazon S3 or a compatible service."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from typing import Final

from logcluster.apps.backup.stores.store import Store
from logcluster.model.errors import BackupStoreFailed, InvalidConfig
from logcluster.model.tiering.location import parse_bucket_url
from logcluster.objects.bucket import Bucket, Purpose
from logcluster.objects.bucket_store import BucketStore
from logcluster.runtime.disk import DiskExecutor

_BACKUPS: Final = Purpose(
    error=BackupStoreFailed,
    endpoint_option="--endpoint or AWS_ENDPOINT_URL",
    instance_hint="to use the role of an EC2 instance instead of keys, set AWS_EC2_METADATA_DISABLED=false",
    no_bucket_hint="create the bucket, or check its name",
    without_obstore="backups in S3 require the obstore package",
    install_hint="run `pip install 'logcluster[backup]'`",
)


class S3Store(Store):
    """The objects below a prefix of a bucket.

    Raises:
        InvalidConfig: the location or endpoint is invalid, there are no credentials, or obstore is not installed.
    """

    def __init__(self, url: str, *, endpoint: str | None, environment: Mapping[str, str], disk: DiskExecutor) -> None:
        location = parse_bucket_url(url)
        if location is None:
            raise InvalidConfig(
                "the S3 location is invalid", hint="use s3://BUCKET/PREFIX, and put credentials in AWS_* variables"
            )
        self.location = url
        self.disk = disk
        bucket = Bucket(location, _BACKUPS, endpoint=endpoint, environment=environment)
        self._objects = BucketStore(bucket, is_patient=True)

    async def put(self, name: str, data: bytes) -> None:
        await self._objects.put_whole(name, data)

    async def get(self, name: str, *, size_bytes_max: int) -> bytes | None:
        data = await self._objects.get(name, size_bytes_max=size_bytes_max + 1)
        return None if data is None else bytes(data)

    def files(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        return self._objects.sizes(folder)

    async def delete(self, name: str) -> None:
        await self._objects.delete([name])

    async def sync(self) -> None:
        """An object is durable when its upload is acknowledged."""
