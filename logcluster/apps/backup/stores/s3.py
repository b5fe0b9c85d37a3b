"""A backup store in a bucket of Amazon S3 or a compatible service, through obstore.

The text of obstore's errors is never shown: it contains the response, in which a service may repeat the signed request
with its session token.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, Final
from urllib.parse import urlsplit

from logcluster.apps.backup.stores.store import Store
from logcluster.model.errors import BackupStoreFailed, InvalidConfig
from logcluster.runtime.disk import DiskExecutor

_LOCATION: Final = re.compile(r"s3://([A-Za-z0-9._-]+)((?:/[^/\x00-\x1f?#]+)*)/?")
_ENDPOINT_VARIABLES: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_KEY_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_ROLE_VARIABLES: Final = (
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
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
        found = _LOCATION.fullmatch(url)
        if found is None or {".", ".."} & set(found[2].split("/")):
            raise InvalidConfig(
                "the S3 location is invalid", hint="use s3://BUCKET/PREFIX, and put credentials in AWS_* variables"
            )
        self.location = url
        self.disk = disk
        self._bucket = found[1]
        self._endpoint = _endpoint(endpoint, environment)
        config = _credentials(environment)
        if self._endpoint:
            config |= {"endpoint": self._endpoint, "aws_endpoint_url_s3": self._endpoint}
        try:
            from obstore import exceptions, store
        except ImportError:
            raise InvalidConfig(
                "backups in S3 require the obstore package", hint="run `pip install 'logcluster[backup]'`"
            ) from None
        self._errors = (exceptions.BaseError, OSError, ValueError)
        self._has_responded = False
        client_class: Any = store.S3Store

        def connect(retries: Mapping[str, object], timeout: str) -> Any:
            options = {"allow_http": self._endpoint.startswith("http://"), "connect_timeout": "3s", "timeout": timeout}
            prefix = found[2].strip("/") or None
            return client_class(found[1], prefix=prefix, config=config, client_options=options, retry_config=retries)

        with self._translating("open", ""):
            self._first, self._client = connect(_FIRST_RETRIES, "10s"), connect(_RETRIES, "60s")

    async def put(self, name: str, data: bytes) -> None:
        with self._translating("write", name):
            await self._client.put_async(name, data, use_multipart=False)

    async def get(self, name: str, *, size_bytes_max: int) -> bytes | None:
        with self._translating("read", name):
            try:
                response = await self._client.get_async(name)
            except FileNotFoundError:
                return None
            if response.meta["size"] > size_bytes_max:
                return bytes(await self._client.get_range_async(name, start=0, end=size_bytes_max + 1))
            return bytes(await response.bytes_async())

    async def files(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        with self._translating("list", folder):
            async for page in (self._client if self._has_responded else self._first).list(folder, chunk_size=1000):
                for entry in page:
                    yield entry["path"], entry["size"]
        self._has_responded = True

    async def delete(self, name: str) -> None:
        with self._translating("delete", name):
            try:
                await self._client.delete_async(name)
            except FileNotFoundError:
                return

    async def sync(self) -> None:
        """An object is durable when its upload is acknowledged."""

    @contextmanager
    def _translating(self, action: str, name: str) -> Iterator[None]:
        try:
            yield
        except self._errors as error:
            problem, hint = self._diagnose(str(error))
            raise BackupStoreFailed(
                f"cannot {action} {self.location.rstrip('/')}/{name}: {problem}", hint=hint
            ) from None

    def _diagnose(self, text: str) -> tuple[str, str]:
        service = self._endpoint or "Amazon S3"
        code = found[1] if (found := re.search(r"<Code>(\w{1,60})</Code>", text)) else ""
        status = found[1] if (found := re.search(r"status(?: code)?: (\d{3})", text)) else ""
        answer = " ".join(part for part in (status, code) if part)
        if code == "NoSuchBucket" or status == "404":
            return f"bucket {self._bucket!r} does not exist at {service}", "create the bucket, or check its name"
        if status in {"401", "403"}:
            return (
                f"{service} denied access ({answer})",
                "check the AWS_* credentials, and that they may list the bucket and get, put and delete its objects",
            )
        if "redirect" in text.lower() or code == "AuthorizationHeaderMalformed":
            return f"bucket {self._bucket!r} is in another region", "set AWS_REGION to the region of the bucket"
        if answer:
            return f"{service} responded with {answer}", "check the status of the service, and try again"
        if "certificate" in text.lower():
            return f"the TLS certificate of {service} is not trusted", "set SSL_CERT_FILE to the file of its CA"
        return (
            f"no valid response from {service}, or from the service that issues its credentials",
            "check the endpoint (--endpoint or AWS_ENDPOINT_URL), the other AWS_* variables and the network",
        )


def _endpoint(given: str | None, environment: Mapping[str, str]) -> str:
    """The URL of the service; empty for Amazon S3."""
    endpoint = given or next((environment[name] for name in _ENDPOINT_VARIABLES if environment.get(name)), "")
    try:
        parts = urlsplit(endpoint)
        is_valid = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    if endpoint and (not is_valid or re.search(r"[^!-~]|[@?#]", endpoint)):
        raise InvalidConfig(
            "the S3 endpoint must be an http:// or https:// URL without credentials",
            hint="for example, https://s3.example.com:9000",
        )
    return endpoint.rstrip("/")


def _credentials(environment: Mapping[str, str]) -> dict[str, str]:
    """The keys to pass to obstore; none if it is to get those of a role.

    Without any, obstore asks the instance metadata service, which takes long to fail outside of EC2.
    """
    key_id, secret = (environment.get(name) for name in _KEY_VARIABLES)
    if key_id and secret:
        return {"access_key_id": key_id, "secret_access_key": secret}
    has_role = any(all(environment.get(name) for name in names) for names in _ROLE_VARIABLES)
    if not (key_id or secret) and (has_role or environment.get("AWS_EC2_METADATA_DISABLED", "").lower() == "false"):
        return {}
    missing = " and ".join(name for name in _KEY_VARIABLES if not environment.get(name))
    raise InvalidConfig(
        f"no S3 credentials: {missing} must be set",
        hint="to use the role of an EC2 instance instead of keys, set AWS_EC2_METADATA_DISABLED=false",
    )
