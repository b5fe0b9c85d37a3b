"""ApiVersions: the APIs and versions that this listener supports. Every client sends this request first.

The response also reports whether the cluster supports the newer transaction protocol (docs/adr/0018).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from struct import Struct
from typing import Final

from logcluster.model.errors import UnsupportedVersion
from logcluster.protocols.kafka.codec.frames import FrameError
from logcluster.protocols.kafka.codec.primitives import INT32, READ_ERRORS, Reader, size, text, unsigned
from logcluster.protocols.kafka.requests import Answer, Api, Request, Served

API_VERSIONS: Final = Api(key=18, name="ApiVersions", version_min=0, version_max=5, flexible_from=3)
UNKNOWN_VERSION: Final = -1
"""Stands for a version that is too new."""
WITH_BROKER: Final = 5
"""From here on clients say whom they mean to talk to."""
REBOOTSTRAP_REQUIRED: Final = 129
"""Makes clients forget the brokers that they know, and begin with their bootstrap addresses."""
_ENTRY: Final = Struct(">hhh")
_ERROR: Final = Struct(">h")
_NOT_THROTTLED: Final = bytes(4)
_NO_TAGS: Final = b"\x00"
_INT64: Final = Struct(">q")
_LEVELS: Final = Struct(">hh")
TRANSACTION_FEATURE: Final = "transaction.version"
TRANSACTION_FEATURE_LEVEL: Final = 2
"""From here on producers are told their next epoch when a transaction ends, and announce nothing (KIP-890)."""


class ApiVersions:
    """Builds the ApiVersions responses once and reuses them.

    Args:
        apis: all supported APIs other than ApiVersions.
        cluster_id: the id of this broker's cluster.
    """

    def __init__(self, apis: Iterable[Api], *, cluster_id: str, broker_id: int) -> None:
        listed = sorted([API_VERSIONS, *apis])
        versions = range(API_VERSIONS.version_max + 1)
        self._answers = {version: _answer(listed, version, features=_features()) for version in versions}
        # A client that is too new finds out with which version to ask (KIP-511).
        self._answers[UNKNOWN_VERSION] = _answer(listed, 0, error_code=UnsupportedVersion.code)
        self._misrouted = _answer([], WITH_BROKER, error_code=REBOOTSTRAP_REQUIRED)
        self._this_broker = cluster_id, broker_id

    def served(self) -> Served:
        """What is answered here."""
        return Served(API_VERSIONS, direct=self.answer)

    def answer(self, request: Request, answer: Callable[[Answer], None]) -> None:
        """Say what is served, also to who asks in an unknown version.

        Raises:
            FrameError: the request cannot be read.
        """
        if request.version >= WITH_BROKER and _meant(request) not in (None, self._this_broker):
            # An address that has changed hands, perhaps to another cluster (KIP-1242).
            answer((self._misrouted,))
        else:
            answer((self._answers[request.version],))


def _meant(request: Request) -> tuple[str, int] | None:
    """The cluster and the broker that a client wants to talk to, if it knows them."""
    try:
        reader = Reader(request.frame, request.start, is_flexible=True)
        reader.text()  # the name of the client's library
        reader.text()  # and its version
        cluster_id = reader.text()
        (broker_id,) = reader.fields(INT32)
    except READ_ERRORS as error:
        raise FrameError(f"malformed ApiVersions request: {error}") from error
    return None if cluster_id is None else (cluster_id, broker_id)


def _features() -> bytes:
    """The tagged fields that say what the cluster supports, since when, and what of it is in use."""
    name, level = text(TRANSACTION_FEATURE, is_flexible=True), TRANSACTION_FEATURE_LEVEL
    # Some clients read no lowest level of 0 (KAFKA-17011).
    supported = size(1, is_flexible=True) + name + _LEVELS.pack(1, level) + _NO_TAGS
    in_use = size(1, is_flexible=True) + name + _LEVELS.pack(level, level) + _NO_TAGS
    fields = (supported, _INT64.pack(level), in_use)
    return unsigned(len(fields)) + b"".join(
        unsigned(tag) + unsigned(len(field)) + field for tag, field in enumerate(fields)
    )


def _answer(apis: list[Api], version: int, *, error_code: int = 0, features: bytes = _NO_TAGS) -> bytes:
    is_flexible = version >= API_VERSIONS.flexible_from
    end_of_part = _NO_TAGS if is_flexible else b""
    parts = [_ERROR.pack(error_code), size(len(apis), is_flexible=is_flexible)]
    parts += [_ENTRY.pack(api.key, api.version_min, api.version_max) + end_of_part for api in apis]
    if version >= 1:
        parts.append(_NOT_THROTTLED)
    return b"".join((*parts, features if is_flexible else b""))
