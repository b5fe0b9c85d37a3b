"""A backup store in a bucket of Amazon S3 or a compatible service, through obstore."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from datetime import timedelta
from typing import Final

from logcluster.apps.backup.stores.store import Store
from logcluster.model.errors import BackupStoreFailed, InvalidConfig
from logcluster.model.tiering.location import parse_bucket_url
from logcluster.objects.bucket import UNLIMITED, Bucket, Purpose, is_object_missing
from logcluster.objects.bucket_writer import BucketWriter
from logcluster.runtime.disk import DiskExecutor

_BACKUPS: Final = Purpose(
    error=BackupStoreFailed,
    endpoint_option="--endpoint or AWS_ENDPOINT_URL",
    instance_hint="to use the role of an EC2 instance instead of keys, set AWS_EC2_METADATA_DISABLED=false",
    no_bucket_hint="create the bucket, or check its name",
    without_obstore="backups in S3 require the obstore package",
    install_hint="run `pip install 'logcluster[backup]'`",
)
_FIRST_RETRIES: Final = {"max_retries": 2, "retry_timeout": timedelta(seconds=8)}
"""Until the service has responded once, so that a wrong endpoint is reported quickly."""
_RETRIES: Final = {"max_retries": 10, "retry_timeout": timedelta(seconds=90)}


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
        self._bucket = bucket = Bucket(location, _BACKUPS, endpoint=endpoint, environment=environment)
        self._has_responded = False
        self._first = bucket.connect(_FIRST_RETRIES, timeout=UNLIMITED, read_timeout="10s")
        self._client = bucket.connect(_RETRIES, timeout=UNLIMITED, read_timeout="60s")
        self._writer = BucketWriter(bucket, self._client, _RETRIES)

    async def put(self, name: str, data: bytes) -> None:
        await self._writer.put(name, data, is_patient=True)

    async def get(self, name: str, *, size_bytes_max: int) -> bytes | None:
        with self._bucket.translating("read", name):
            try:
                response = await self._client.get_async(name)
            except FileNotFoundError as error:
                if is_object_missing(error):
                    return None
                raise
            if response.meta["size"] > size_bytes_max:
                return bytes(await self._client.get_range_async(name, start=0, end=size_bytes_max + 1))
            return bytes(await response.bytes_async())

    async def files(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        with self._bucket.translating("list", folder):
            async for page in (self._client if self._has_responded else self._first).list(folder, chunk_size=1000):
                for entry in page:
                    yield entry["path"], entry["size"]
        self._has_responded = True

    async def delete(self, name: str) -> None:
        with self._bucket.translating("delete", name):
            try:
                await self._client.delete_async(name)
            except FileNotFoundError as error:
                if not is_object_missing(error):
                    raise

    async def sync(self) -> None:
        """An object is durable when its upload is acknowledged."""
