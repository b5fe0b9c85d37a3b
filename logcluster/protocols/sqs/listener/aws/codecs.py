"""The two protocols of SQS. Each turns a request into an action's shape, and a result or an error into a response."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from logcluster.model.abbreviation import abbreviated
from logcluster.model.json_limits import json_excess
from logcluster.protocols.sqs.core.aws import query
from logcluster.protocols.sqs.core.aws.errors import SqsError, missing
from logcluster.protocols.sqs.core.aws.messages import Result
from logcluster.protocols.sqs.core.http import Request, Response
from logcluster.protocols.sqs.listener.aws.shapes import Shape

SNS_VERSION: Final = "2010-03-31"
JSON_VALUES_MAX: Final = 10_000
"""A receive may name two lists of 1,000 attributes; other requests have fewer values."""
JSON_DEPTH_MAX: Final = 32

_JSON: Final = ("Content-Type", "application/x-amz-json-1.0")
_XML: Final = ("Content-Type", "text/xml; charset=utf-8")
_REQUEST_ID: Final = "x-amzn-RequestId"
_MISSING_FIELD: Final = re.compile(r"Object missing required field `(\w+)`")

AnyShape = TypeVar("AnyShape", bound=Shape)


class JsonCodec:
    """JSON 1.0, for one request."""

    def __init__(self, request: Request, request_id: str) -> None:
        self._request = request
        self._request_id = request_id

    def action(self) -> str:
        """Return the name that the request gives, which may be unknown or empty."""
        return self._request.headers.get("x-amz-target", "").removeprefix("AmazonSQS.")

    def decode(self, shape: type[AnyShape]) -> AnyShape:
        if excess := json_excess(self._request.body, values_max=JSON_VALUES_MAX, depth_max=JSON_DEPTH_MAX):
            raise SqsError("SerializationException", f"The body has {excess}.")
        return _validated(lambda: msgspec.json.decode(self._request.body or b"{}", type=shape))

    def success(self, action: str, result: Result | None) -> Response:
        return Response(200, (_JSON, (_REQUEST_ID, self._request_id)), msgspec.json.encode(result or {}), action)

    def failure(self, action: str, error: SqsError) -> Response:
        headers = (_JSON, (_REQUEST_ID, self._request_id), ("x-amzn-query-error", f"{error.code};{error.fault}"))
        body = msgspec.json.encode({"__type": f"com.amazonaws.sqs#{error.name}", "message": error.message})
        return Response(error.status, headers, body, action)


class QueryCodec:
    """Form parameters and XML, for one request. `action` must be called before `decode`."""

    def __init__(self, request: Request, request_id: str) -> None:
        self._request = request
        self._request_id = request_id
        self._members: dict[str, Any] = {}

    def action(self) -> str:
        """Parse the request, and return the name that it gives."""
        self._members = query.parse_form(self._request.query.encode("latin-1"), self._request.body)
        if self._members.get("Version") == SNS_VERSION:
            raise SqsError("InvalidAction", "This endpoint serves SQS. SNS is not supported.")
        return str(self._members.get("Action", ""))

    def decode(self, shape: type[AnyShape]) -> AnyShape:
        return _validated(lambda: msgspec.convert(self._members, shape, strict=False))

    def success(self, action: str, result: Result | None) -> Response:
        body = query.response_document(action, result, self._request_id)
        return Response(200, (_XML, (_REQUEST_ID, self._request_id)), body, action)

    def failure(self, action: str, error: SqsError) -> Response:
        body = query.error_document(error, self._request_id)
        return Response(error.status, (_XML, (_REQUEST_ID, self._request_id)), body, action)


Codec: TypeAlias = JsonCodec | QueryCodec


def codec_of(request: Request, request_id: str) -> Codec:
    """Return the codec of the protocol that the client speaks."""
    is_json = "x-amz-target" in request.headers or "json" in request.headers.get("content-type", "")
    return JsonCodec(request, request_id) if is_json else QueryCodec(request, request_id)


def _validated[AnyShape: Shape](decode: Callable[[], AnyShape]) -> AnyShape:
    try:
        return decode()
    except msgspec.ValidationError as error:
        if field := _MISSING_FIELD.match(str(error)):
            raise missing(field[1]) from None
        raise SqsError("InvalidParameterValue", abbreviated(str(error))) from None
    except (msgspec.DecodeError, UnicodeError) as error:
        raise SqsError("SerializationException", f"The body is not valid JSON: {abbreviated(str(error))}") from None
