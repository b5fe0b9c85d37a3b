"""The URLs of object stores. No error repeats a URL, because an invalid one may contain credentials."""

from __future__ import annotations

import re
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit

URL_HINT: Final = (
    "use file:///ABSOLUTE/PATH, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX, and put credentials "
    "in environment variables"
)
_BUCKET_URL: Final = re.compile(r"(s3|gs|az)://([A-Za-z0-9._-]+)((?:/[^/\x00-\x1f?#]+)*)/?")
_FOLDER_URL: Final = re.compile(r"file://(/[^\x00-\x1f?#]*)")


class BucketLocation(NamedTuple):
    """A prefix in a bucket of S3 (`s3`) or Google Cloud Storage (`gs`), or in an Azure container (`az`)."""

    scheme: str
    bucket: str
    prefix: str

    def __str__(self) -> str:
        return f"{self.scheme}://{self.bucket}/{self.prefix}".rstrip("/")


def parse_bucket_url(url: str) -> BucketLocation | None:
    """Parse `SCHEME://BUCKET/PREFIX`; None if the URL has another form."""
    found = _BUCKET_URL.fullmatch(url)
    if found is None or {".", ".."} & set(found[3].split("/")):
        return None
    return BucketLocation(found[1], found[2], found[3].strip("/"))


def parse_folder_url(url: str) -> str | None:
    """Return the absolute path in `file:///PATH`; None if the URL has another form."""
    found = _FOLDER_URL.fullmatch(url)
    return None if found is None or "%00" in url else unquote(found[1])


def is_valid_endpoint(endpoint: str) -> bool:
    """Whether this is an HTTP or HTTPS URL without credentials, query or fragment."""
    try:
        parts = urlsplit(endpoint)
        is_http = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    return is_http and not re.search(r"[^!-~]|[@?#]", endpoint)
