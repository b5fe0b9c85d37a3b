"""What the SQS operations accept, what they ask of the broker, and how they report its answers."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import Any

import pytest
from support.allocations import allocating_less_than

from chaos.fuzz.sqs_rig import Rig, http_request, sqs_rig
from chaos.fuzz.targets.sqs import ARN
from logcluster.model import errors
from logcluster.model.cloud.messages import MessageAttribute
from logcluster.model.cloud.queues import Redrive
from logcluster.model.limits import MIB
from logcluster.protocols.sqs.core.aws.errors import sqs_error
from logcluster.protocols.sqs.core.aws.message_attributes import attributes_digest
from logcluster.protocols.sqs.core.aws.names import page
from logcluster.protocols.sqs.core.http import SignatureRefused

VALUE = "InvalidParameterValue"
FIFO = {"QueueUrl": "jobs.fifo", "MessageBody": "a", "MessageGroupId": "g", "MessageDeduplicationId": "d"}


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    async with sqs_rig() as running:
        yield running


async def call(rig: Rig, action: str, members: dict[str, Any] | bytes, headers: str = "") -> dict[str, Any]:
    """Return the result, or the error's name and status as `Error` and `Status`."""
    body = members if isinstance(members, bytes) else {"QueueUrl": "http://any/1/jobs/", **members}
    (response,) = await rig.send(rig.wire(), http_request(action, body, headers))
    result = json.loads(response.body)
    if response.status == 200:
        return result
    assert len(response.body) < 2_000
    return {"Error": result["__type"].removeprefix("com.amazonaws.sqs#"), "Status": response.status, **result}


def text(value: str, data_type: str = "String") -> dict[str, str]:
    return {"DataType": data_type, "StringValue": value}


def with_attributes(**attributes: object) -> dict[str, Any]:
    return {"MessageBody": "a", "MessageAttributes": attributes}


def entries(*bodies: str) -> dict[str, Any]:
    return {"Entries": [{"Id": f"e{index}", "MessageBody": body} for index, body in enumerate(bodies)]}


def policy(name: str, **members: object) -> dict[str, Any]:
    return {"Attributes": {name: json.dumps(members)}}


REFUSALS: dict[str, list[tuple[Any, str]]] = {
    "SendMessage": [
        (b'{"QueueUrl": "jobs", "MessageBody": "\\ud83d"}', "SerializationException"),
        (b'{"QueueUrl": "jobs", "MessageBody": "\\ude00"}', "SerializationException"),
        (b'{"QueueUrl": "jobs", "MessageBody": "\xff"}', "SerializationException"),
        (b'{"Other":' + b"[" * MIB, "SerializationException"),
        ({"MessageBody": "a", "Other": [[]] * 10_001}, "SerializationException"),
        (b'{"MessageBody": "a"}', "MissingParameter"),
        ({}, "MissingParameter"),
        ({"MessageBody": ""}, "MissingParameter"),
        ({"MessageBody": 1}, VALUE),
        ({"MessageBody": "a", "QueueUrl": "http://any/1/" + "x" * MIB}, "QueueDoesNotExist"),
        ({"MessageBody": "a", "QueueUrl": "other"}, "QueueDoesNotExist"),
        ({"MessageBody": "\0"}, "InvalidMessageContents"),
        ({"MessageBody": "\uffff"}, "InvalidMessageContents"),
        ({"MessageBody": "ü" * (MIB // 2) + "a"}, VALUE),
        ({"MessageBody": "a", "DelaySeconds": 901}, VALUE),
        ({"MessageBody": "a", "MessageDeduplicationId": "d"}, VALUE),
        ({"MessageBody": "a", "MessageGroupId": "a b"}, VALUE),
        ({"MessageBody": "a", "MessageSystemAttributes": {"Other": text("a")}}, VALUE),
        ({"MessageBody": "a", "MessageSystemAttributes": {"AWSTraceHeader": text("a" * 1_025)}}, VALUE),
        (FIFO | {"MessageGroupId": None}, "MissingParameter"),
        (FIFO | {"MessageDeduplicationId": None}, VALUE),
        (FIFO | {"MessageDeduplicationId": "d" * 129}, VALUE),
        (FIFO | {"DelaySeconds": 1}, VALUE),
        (with_attributes(**{f"a{n}": text("a") for n in range(11)}), VALUE),
        *((with_attributes(**{name: text("a")}), VALUE) for name in ("", "Aws.a", ".a", "a.", "a..b", "ü", "a" * 257)),
        *((with_attributes(a=text(number, "Number")), VALUE) for number in ("x", "NaN", "1e127", "1" * 39)),
        *((with_attributes(a=text("a", kind)), VALUE) for kind in ("Text", "Binary", "String.\0")),
        *((with_attributes(a=text(value)), VALUE) for value in ("", "\1", "a" * (MIB - 7))),
        (with_attributes(a=text("a") | {"BinaryValue": "AA=="}), VALUE),
        (with_attributes(a=text("a") | {"StringListValues": ["a"]}), "UnsupportedOperation"),
    ],
    "SendMessageBatch": [
        (entries(), "EmptyBatchRequest"),
        (entries(*"a" * 11), "TooManyEntriesInBatchRequest"),
        (entries("a" * MIB, "\0"), "BatchRequestTooLong"),
        (entries("ü" * (MIB // 2), "a"), "BatchRequestTooLong"),
        ({"Entries": entries("a")["Entries"] * 2}, "BatchEntryIdsNotDistinct"),
        ({"Entries": [{"Id": "a.b", "MessageBody": "a"}]}, "InvalidBatchEntryId"),
        ({"QueueUrl": "jobs.fifo", "Entries": [{"Id": "a", **FIFO}, *entries("b")["Entries"]]}, "MissingParameter"),
    ],
    "ReceiveMessage": [
        ({"MaxNumberOfMessages": 0}, VALUE),
        ({"MaxNumberOfMessages": 11}, VALUE),
        ({"WaitTimeSeconds": 21}, VALUE),
        ({"VisibilityTimeout": 43_201}, VALUE),
        ({"ReceiveRequestAttemptId": "ü"}, VALUE),
        ({"MessageAttributeNames": ["a"] * 1_001}, VALUE),
    ],
    "ChangeMessageVisibility": [({"ReceiptHandle": "done", "VisibilityTimeout": -1}, VALUE)],
    "CreateQueue": [
        *(({"QueueName": name}, VALUE) for name in ("", "a.fifo", "ü", "a" * 81)),
        *(({"QueueName": name, "Attributes": {"FifoQueue": "true"}}, VALUE) for name in ("a", ".fifo")),
        ({"QueueName": "a", "tags": {"a": "b" * 257}}, VALUE),
    ],
    "SetQueueAttributes": [
        ({"Attributes": {"x" * MIB: "1"}}, "InvalidAttributeName"),
        ({"Attributes": {"ContentBasedDeduplication": "true"}}, "InvalidAttributeName"),
        ({"Attributes": {"FifoQueue": "true"}}, "InvalidAttributeValue"),
        *(({"Attributes": {"DelaySeconds": one}}, "InvalidAttributeValue") for one in ("901", "-1", "٣", "9" * 5_000)),
        *(({"Attributes": {one: "true"}}, "UnsupportedOperation") for one in ("Policy", "SqsManagedSseEnabled")),
        ({"Attributes": {"RedrivePolicy": "[" * 5_000}}, VALUE),
        (policy("RedrivePolicy", deadLetterTargetArn="jobs"), VALUE),
        (policy("RedrivePolicy", deadLetterTargetArn=ARN, maxReceiveCount=0), VALUE),
        (policy("RedrivePolicy", deadLetterTargetArn=ARN, other="\ud800"), VALUE),
        (policy("RedriveAllowPolicy", redrivePermission=[]), VALUE),
        (policy("RedriveAllowPolicy", redrivePermission="byQueue", sourceQueueArns=[1]), VALUE),
        (policy("RedriveAllowPolicy", redrivePermission="denyAll", sourceQueueArns=[ARN]), VALUE),
    ],
    "GetQueueAttributes": [({"AttributeNames": ["All", "Other"]}, "InvalidAttributeName")],
    "ListQueues": [({"MaxResults": 1_001}, VALUE), ({"NextToken": "made up"}, VALUE)],
    "TagQueue": [({"Tags": {}}, "MissingParameter"), ({"Tags": {str(n): "" for n in range(50)}}, VALUE)],
    "UntagQueue": [({"TagKeys": [""]}, VALUE)],
    "StartMessageMoveTask": [
        ({"SourceArn": "a"}, VALUE),
        ({"SourceArn": ARN, "MaxNumberOfMessagesPerSecond": 501}, VALUE),
    ],
}


@pytest.mark.parametrize("action", REFUSALS)
async def test_an_invalid_sqs_request_gets_400_and_changes_nothing(rig: Rig, action: str) -> None:
    for members, expected in REFUSALS[action]:
        result = await call(rig, action, members)
        assert (result.get("Error"), result.get("Status")) == (expected, 400), str(members)[:200]
    assert {made[0] for made in rig.broker.calls} <= {"queues"}


async def test_the_largest_message_fits_however_it_is_escaped(rig: Rig) -> None:
    assert "MessageId" in await call(rig, "SendMessage", b'{"QueueUrl":"jobs","MessageBody":"%s"}' % (b"\\u003c" * MIB))
    assert rig.broker.sent[0].body == b"<" * MIB


async def test_a_long_list_is_not_parsed_but_a_message_may_contain_one(rig: Rig) -> None:
    names = b'{"QueueUrl":"jobs","AttributeNames":[%s""]}' % (b'"ab",' * 400_000)
    with allocating_less_than(6 * len(names)):
        assert (await call(rig, "GetQueueAttributes", names))["Error"] == "SerializationException"
    assert "MessageId" in await call(rig, "SendMessage", {"MessageBody": json.dumps([["a"]] * 50_000)})


def test_the_digest_of_attributes_is_that_of_amazons_sdks() -> None:
    timestamp = MessageAttribute("SOME_Valid.attribute-Name", "Number", b"1493147359900")
    assert attributes_digest([timestamp]) == "36655e7e9d7c0e8479fa3f3f42247ae7"  # from the tests of moto
    assert attributes_digest([timestamp, other := MessageAttribute("A", "Binary", b"1")]) == attributes_digest(
        [other, timestamp]
    )


@pytest.mark.parametrize(
    ("patterns", "expected"),
    [(["All"], "a.b a.c z"), ([".*"], "a.b a.c z"), (["a.*"], "a.b a.c"), (["z", "a"], "z"), (["y"], ""), ([], "")],
)
async def test_only_the_wanted_attributes_are_returned_and_digested(
    rig: Rig, patterns: list[str], expected: str
) -> None:
    await call(rig, "SendMessage", with_attributes(**{name: text("1") for name in ("a.b", "a.c", "z")}))
    wanted = {"MessageAttributeNames": patterns, "AttributeNames": ["SenderId", "SequenceNumber"]}
    (message,) = (await call(rig, "ReceiveMessage", wanted))["Messages"]
    assert (list(message.get("MessageAttributes", ())), message["Attributes"]) == (
        expected.split(),
        {"SenderId": "ann"},
    )
    sent = await call(rig, "SendMessage", with_attributes(**message.get("MessageAttributes", {})))
    assert message.get("MD5OfMessageAttributes") == sent.get("MD5OfMessageAttributes")


async def test_a_receive_takes_the_queues_defaults_but_zero_overrides_them(rig: Rig) -> None:
    await call(rig, "ReceiveMessage", {"QueueUrl": "jobs.fifo", "ReceiveRequestAttemptId": "a"})
    await call(rig, "ReceiveMessage", {"QueueUrl": "jobs.fifo", "WaitTimeSeconds": 0, "VisibilityTimeout": 0})
    await call(rig, "ReceiveMessage", {"ReceiveRequestAttemptId": "a", "MaxNumberOfMessages": 10})
    assert [tuple(made[-1].values()) for made in rig.broker.calls] == [(1, 30, 20, "a"), (1, 0, 0, ""), (10, 30, 0, "")]


async def test_a_batch_reports_each_entry_unless_the_broker_failed_on_all(rig: Rig) -> None:
    rig.broker.send_errors = {1: errors.NotEnoughReplicas()}
    result = await call(rig, "SendMessageBatch", entries("\0", "a", "b"))
    assert [(one["Id"], one["MessageId"]) for one in result["Successful"]] == [("e1", "id-0")]
    assert [(one["Id"], one["Code"], one["SenderFault"]) for one in result["Failed"]] == [
        ("e0", "InvalidMessageContents", True),
        ("e2", "ServiceUnavailable", False),
    ]
    rig.broker.send_errors[0] = errors.NotEnoughReplicas()
    assert (await call(rig, "SendMessageBatch", entries("a", "b")))["Status"] == 503


async def test_the_outcomes_of_receipts_become_the_errors_of_sqs(rig: Rig) -> None:
    handles = ("done", "finished", "expired", "too-long", "forged")
    batch = {"Entries": [{"Id": handle, "ReceiptHandle": handle} for handle in handles]}
    failed = (await call(rig, "ChangeMessageVisibilityBatch", batch))["Failed"]
    codes = [VALUE, "AWS.SimpleQueueService.MessageNotInflight", VALUE, "ReceiptHandleIsInvalid"]
    assert [(one["Id"], one["Code"]) for one in failed] == list(zip(handles[1:], codes, strict=True))
    assert [one["Id"] for one in (await call(rig, "DeleteMessageBatch", batch))["Failed"]] == ["forged"]
    assert await call(rig, "DeleteMessage", {"QueueUrl": "jobs.fifo", "ReceiptHandle": "expired"}) == {}
    assert [made[-1] for made in rig.broker.calls[1:]] == [{"late": "always"}, {"late": "if-free"}]


async def test_attributes_that_turn_a_missing_feature_off_are_ignored(rig: Rig) -> None:
    redrive = policy("RedrivePolicy", deadLetterTargetArn=ARN)["Attributes"]
    off = {"Policy": "", "SqsManagedSseEnabled": "false", "FifoQueue": "False", "RedriveAllowPolicy": ""}
    assert await call(rig, "SetQueueAttributes", {"Attributes": redrive | off}) == {}
    assert rig.broker.calls == [("alter", "jobs", {"redrive": Redrive("jobs", 10), "redrive_permission": None}, {})]


async def test_urls_and_arns_follow_the_request_and_counts_are_fetched_only_if_wanted(rig: Rig) -> None:
    headers = "X-Forwarded-Proto: https\r\nAuthorization: A Credential=k/20260101/ap-south-1/sqs/aws4_request\r\n"
    found = await call(rig, "GetQueueUrl", {"QueueName": "jobs"}, headers)
    assert found == {"QueueUrl": "https://broker:9324/123456789012/jobs"}
    described = await call(rig, "GetQueueAttributes", {"AttributeNames": ["QueueArn", "FifoQueue"]}, headers)
    assert (described, rig.broker.calls) == (
        {"Attributes": {"QueueArn": "arn:aws:sqs:ap-south-1:123456789012:jobs"}},
        [],
    )


def test_a_page_continues_after_a_name_that_has_gone() -> None:
    shown, token = page(["a", "b", "c"], None, 2)
    assert (shown, page(["a", "c", "d"], token, 2)) == (["a", "b"], (["c", "d"], None))
    assert page([f"{n:04}" for n in range(1_001)], None, None) == ([f"{n:04}" for n in range(1_000)], None)


@pytest.mark.parametrize(
    ("action", "failure", "expected"),
    [
        ("PurgeQueue", errors.TopicAuthorizationFailed(), ("AccessDenied", 403)),
        ("PurgeQueue", errors.NotLeaderOrFollower(), ("ServiceUnavailable", 503)),
        ("PurgeQueue", errors.Overloaded(), ("RequestThrottled", 503)),
        ("PurgeQueue", errors.UnsupportedVersion("\ud800"), ("UnsupportedOperation", 400)),
        ("PurgeQueue", errors.UnknownServerError(), ("InternalFailure", 500)),
        ("PurgeQueue", errors.DiskFull(), ("ServiceUnavailable", 503)),
        ("ReceiveMessage", errors.QueueFull(), ("OverLimit", 403)),
        ("CreateQueue", errors.PreconditionFailed(), ("QueueNameExists", 400)),
        ("CreateQueue", errors.InvalidRequest(key="throughput_limit"), ("InvalidAttributeValue", 400)),
        ("CreateQueue", errors.InvalidRequest(), (VALUE, 400)),
        ("CancelMessageMoveTask", errors.QueueNotFound(), ("ResourceNotFoundException", 404)),
        ("CancelMessageMoveTask", errors.PreconditionFailed(), ("UnsupportedOperation", 400)),
    ],
)
async def test_the_brokers_errors_become_those_of_sqs(
    rig: Rig, action: str, failure: Exception, expected: tuple[str, int]
) -> None:
    rig.broker.failure = failure
    result = await call(rig, action, {"QueueName": "a", "TaskHandle": "h"})
    assert (result["Error"], result["Status"]) == expected


async def test_a_refused_signature_comes_before_any_parsing(rig: Rig) -> None:
    rig.broker.has_users = True
    assert (await call(rig, "Nonsense", b"["))["Error"] == "SignatureDoesNotMatch"
    assert sqs_error(SignatureRefused("skewed", "late")).code == "RequestExpired"
