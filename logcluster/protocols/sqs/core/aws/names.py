"""Queue names, URLs, ARNs and page tokens. A cluster has one set of queues, whatever the region and the account."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from logcluster.protocols.sqs.core.aws.errors import SqsError, check_range, invalid_value, no_queue
from logcluster.protocols.sqs.core.http import Request, base_url

ACCOUNT: Final = "123456789012"
REGION_DEFAULT: Final = "us-east-1"
NAME_LENGTH_MAX: Final = 80
PAGE_LENGTH_MAX: Final = 1_000
FIFO_SUFFIX: Final = ".fifo"

_NEW_NAME: Final = re.compile(r"[\w-]+", re.ASCII)
_NAME: Final = re.compile(r"[\w.-]{1,256}", re.ASCII)
"""Also the longer names of MNS."""
_ARN: Final = re.compile(rf"arn:[\w-]+:sqs:[\w-]*:[\w-]*:({_NAME.pattern})", re.ASCII)
_SIGNED_REGION: Final = re.compile(r"(?:/|%2F)\d{8}(?:/|%2F)([a-z0-9-]{1,40})(?:/|%2F)sqs", re.ASCII)


class Site(NamedTuple):
    """Builds URLs and ARNs as the sender of a request expects them."""

    request: Request
    is_encrypted: bool

    def url(self, name: str) -> str:
        """Use the address to which the request was sent."""
        return f"{base_url(self.request, is_encrypted=self.is_encrypted)}/{ACCOUNT}/{name}"

    def arn(self, name: str) -> str:
        """Use the region for which the request is signed."""
        signed = _SIGNED_REGION.search(self.request.headers.get("authorization", self.request.query))
        return f"arn:aws:sqs:{signed[1] if signed else REGION_DEFAULT}:{ACCOUNT}:{name}"


def check_new_name(name: str, *, is_fifo: bool) -> None:
    """Raise unless SQS allows a queue of this name and type."""
    stem = name.removesuffix(FIFO_SUFFIX) if is_fifo else name
    if len(name) <= NAME_LENGTH_MAX and _NEW_NAME.fullmatch(stem) and is_fifo == name.endswith(FIFO_SUFFIX):
        return
    if is_fifo:
        message = (
            "The name of a FIFO queue can only include alphanumeric characters, hyphens, or underscores, "
            "must end with .fifo suffix and be 1 to 80 in length."
        )
    else:
        message = "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length"
    raise SqsError("InvalidParameterValue", message)


def existing_name(name: str) -> str:
    """Return the name, unless no queue can have it."""
    if not _NAME.fullmatch(name):
        raise no_queue()
    return name


def name_in_url(url: str) -> str:
    """Return the last segment of a queue's URL or path."""
    return existing_name(url.rstrip("/").rpartition("/")[2])


def name_in_arn(arn: object) -> str | None:
    """Return None unless this is the ARN of a queue."""
    found = _ARN.fullmatch(arn) if isinstance(arn, str) else None
    return found[1] if found else None


def page(names: Sequence[str], token: str | None, length_max: int | None) -> tuple[Sequence[str], str | None]:
    """Return a page of sorted names, and the token of the next. As in SQS, there is no token without `length_max`."""
    check_range("MaxResults", length_max, 1, PAGE_LENGTH_MAX)
    try:
        after = bytes.fromhex(token or "").decode("ascii")
    except ValueError:
        raise invalid_value("NextToken", token, "It was not returned by an earlier request.") from None
    rest = [name for name in names if name > after]
    shown = rest[: length_max or PAGE_LENGTH_MAX]
    return shown, shown[-1].encode().hex() if length_max and len(rest) > length_max else None
