"""Both protocols of SQS, against botocore's service model, serializers and parsers."""

from __future__ import annotations

import copy
import json
from base64 import b64decode
from functools import cache
from typing import Any
from urllib.parse import quote, quote_plus, urlencode
from xml.etree import ElementTree as ET

import msgspec
import pytest
from botocore.loaders import Loader
from botocore.model import ServiceModel
from botocore.parsers import create_parser
from botocore.serialize import create_serializer
from botocore.validate import ParamValidator
from hypothesis import given, strategies as st

from chaos.fuzz.sqs_rig import http_request, sqs_rig
from chaos.fuzz.targets.sqs import EXAMPLES, MESSAGE, form_request
from logcluster.core.cloud import xml
from logcluster.protocols.sqs.core.aws.query import parse_form
from logcluster.protocols.sqs.listener.aws.api import SHAPES

REFUSED = {"AddPermission", "RemovePermission"}
FLATTENED = {
    "AttributeNames": "AttributeName",
    "Attributes": "Attribute",
    "Failed": "BatchResultErrorEntry",
    "MessageAttributeNames": "MessageAttributeName",
    "MessageAttributes": "MessageAttribute",
    "Messages": "Message",
    "MessageSystemAttributes": "MessageSystemAttribute",
    "QueueUrls": "QueueUrl",
    "queueUrls": "QueueUrl",
    "TagKeys": "TagKey",
    "Tags": "Tag",
    "tags": "Tag",
}
"""The names of the Query protocol, which botocore's model had until 1.31. Other lists are named after their items."""


@cache
def model(protocol: str) -> ServiceModel:
    described = copy.deepcopy(Loader().load_service_model("sqs", "service-2"))
    if protocol == "query":
        shapes = described["shapes"]
        for name, operation in described["operations"].items():
            operation.get("output", {}).update({"resultWrapper": f"{name}Result"} if "output" in operation else {})
        for shape in shapes.values():
            for name, member in shape.get("members", {}).items():
                target = shapes[member["shape"]]
                if target["type"] == "list":
                    target["flattened"] = True
                    target["member"].setdefault("locationName", FLATTENED.get(name, target["member"]["shape"]))
                elif target["type"] == "map":
                    target["flattened"], member["locationName"] = True, FLATTENED[name]
                    target["key"]["locationName"] = "Key" if name.lower() == "tags" else "Name"
                    target["value"]["locationName"] = "Value"
    return ServiceModel(described)


def native(value: Any) -> Any:
    """Decode the binary values of a JSON request."""
    if isinstance(value, dict):
        return {key: b64decode(item) if key == "BinaryValue" else native(item) for key, item in value.items()}
    return [native(item) for item in value] if isinstance(value, list) else value


async def exchange(protocol: str, action: str) -> tuple[dict[str, Any], list[Any], bytes]:
    operation = model(protocol).operation_model(action)
    body = create_serializer(protocol, False).serialize_to_request(native(EXAMPLES[action]), operation)["body"]
    async with sqs_rig() as rig:
        await rig.send(rig.wire(), http_request("SendMessage", {"QueueUrl": "jobs", **MESSAGE}))
        data = http_request(action, body) if protocol == "json" else form_request(urlencode(body).encode())
        (response,) = await rig.send(rig.wire(), data.replace(b"broker:9324", b"broker"))
    received = {"status_code": response.status, "headers": dict(response.headers), "body": response.body}
    parsed = create_parser(protocol).parse(received, operation.output_shape)
    assert parsed.pop("ResponseMetadata")["RequestId"] == received["headers"]["x-amzn-requestid"]
    return parsed, rig.broker.calls, response.body


def members_of(described: Any) -> Any:
    if described.type_name == "structure":
        return {name: members_of(member) for name, member in described.members.items()}
    if described.type_name in {"list", "map"}:
        return [described.type_name, members_of(described.member if described.type_name == "list" else described.value)]
    return described.type_name


def fields_of(kind: Any) -> Any:
    if isinstance(kind, msgspec.inspect.UnionType):
        return fields_of(kind.types[0])
    if isinstance(kind, msgspec.inspect.StructType):
        return {field.encode_name: fields_of(field.type) for field in kind.fields}
    if isinstance(kind, msgspec.inspect.ListType):
        return ["list", fields_of(kind.item_type)]
    if isinstance(kind, msgspec.inspect.DictType):
        return ["map", fields_of(kind.value_type)]
    return {"StrType": "string", "IntType": "integer", "BytesType": "blob"}[type(kind).__name__]


def test_the_requests_have_the_members_of_amazons_model() -> None:
    assert sorted(SHAPES) == sorted(model("json").operation_names)
    for action in SHAPES.keys() - REFUSED:
        described, kind = model("json").operation_model(action).input_shape, msgspec.inspect.type_info(SHAPES[action])
        assert fields_of(kind) == members_of(described), action
        required = {field.encode_name for field in kind.fields if field.required}
        assert required == set(described.required_members) - {"QueueUrl", "Entries"}, action


@pytest.mark.parametrize("action", sorted(SHAPES.keys() - REFUSED))
async def test_both_sqs_protocols_make_the_same_calls_and_give_the_models_result(action: str) -> None:
    result, calls, body = await exchange("json", action)
    assert result == native(json.loads(body)), "botocore has ignored a member"
    if (shape := model("json").operation_model(action).output_shape) is not None:
        assert result
        assert not ParamValidator().validate(result, shape).has_errors()
    assert (await exchange("query", action))[:2] == (result, calls)


@pytest.mark.parametrize("protocol", ["json", "query"])
@pytest.mark.parametrize("action", sorted(REFUSED))
async def test_permissions_are_refused_with_the_code_of_the_query_protocol(protocol: str, action: str) -> None:
    error = (await exchange(protocol, action))[0]["Error"]
    assert (error["Code"], error["Type"]) == ("AWS.SimpleQueueService.UnsupportedOperation", "Sender")


@given(st.text(), st.sampled_from([quote, quote_plus]))
def test_any_text_survives_a_form(text: str, encode: Any) -> None:
    assert parse_form(b"MessageBody=" + encode(text + "\\x41\\").encode()) == {"MessageBody": text + "\\x41\\"}


def test_numbered_parameters_are_ordered_by_number_and_one_needs_none() -> None:
    form = b"TagKey.10=c&TagKey.9=b&AttributeName=All&Entries=&Attribute.Name=a&Attribute.Value=b"
    assert parse_form(b"TagKey.1=a", form) == {
        "TagKeys": ["a", "b", "c"],
        "AttributeNames": ["All"],
        "Attributes": {"a": "b"},
    }


@given(st.text(st.characters(max_codepoint=0x7F)) | st.text(st.characters() | st.sampled_from("\r<]>\ud800\uffff")))
def test_any_text_stays_text_in_xml(text: str) -> None:
    allowed = [c in "\t\n\r" or " " <= c <= "\ud7ff" or "\ue000" <= c <= "\ufffd" or c > "\uffff" for c in text]
    (element,) = ET.fromstring(xml.document("a", "b", xml.element("c", text)))
    assert (element.text or "") == "".join(c if is_kept else "\ufffd" for c, is_kept in zip(text, allowed, strict=True))
    assert xml.is_allowed(text) == all(allowed)


@pytest.mark.parametrize(
    ("form", "code"),
    [
        (b"", "MissingAction"),
        (b"Action=%3C%00%0D%0A", "InvalidAction"),
        (b"Action=ListQueues&Version=2010-03-31", "InvalidAction"),
        (b"Action=SendMessage", "MissingParameter"),
        (b"Action=SendMessage&MessageBody=%ED%A0%80", "InvalidQueryParameter"),
        (b"Action=SendMessage&MessageBody=%4", "InvalidQueryParameter"),
        (b"Action=SendMessage&MessageBody=a&MessageBody.1=b", "InvalidQueryParameter"),
        (b"Action=SendMessage&MessageBody=a&DelaySeconds=soon", "InvalidParameterValue"),
        (b"Action=SendMessage&MessageBody=a&MessageAttribute.1.Value=b", "MissingParameter"),
        pytest.param(b"Action=SendMessage&MessageBody" + b".a" * 10_000, "InvalidParameterValue", id="deep"),
        pytest.param(b"Action=ListQueues" + b"&" * 1_001, "InvalidQueryParameter", id="many"),
        pytest.param(b"Action=ListQueues&Other=" + b"\\" * 2**21 + b"%41", "InvalidParameterValue", id="long"),
        (b"Action=DeleteMessageBatch&Entries=", "AWS.SimpleQueueService.EmptyBatchRequest"),
    ],
)
async def test_a_bad_form_gets_400_in_well_formed_xml(form: bytes, code: str) -> None:
    async with sqs_rig() as rig:
        (response,) = await rig.send(rig.wire(), form_request(form))
    assert (response.status, ET.fromstring(response.body).findtext("{*}Error/{*}Code")) == (400, code)
