"""Reading MNS requests: hostile XML, limits, and text that survives the way to a receiver."""

from __future__ import annotations

from typing import Any
from xml.etree import ElementTree

import pytest
from hypothesis import given, settings, strategies as st
from mns.message_property import MessagePropertyValue, MessageSystemPropertyValue
from mns.mns_request import SendMessageRequest
from mns.mns_xml_handler import MessageEncoder, RecvMessageDecoder

from chaos.fuzz.targets.mns import TARGETS, read_request
from logcluster.core.cloud.xml import cleaned, element
from logcluster.model import errors as broker_errors
from logcluster.model.cloud.messages import MessageAttribute, NewMessage, ReceivedMessage
from logcluster.model.cloud.queues import CloudAttributes
from logcluster.model.limits import MIB
from logcluster.protocols.sqs.core.http import Request
from logcluster.protocols.sqs.core.mns import documents, errors, requests, responses
from logcluster.protocols.sqs.core.mns.errors import MnsError

QUEUE = CloudAttributes()
TEXTS = st.text(st.characters(exclude_categories=["Cs"]) | st.sampled_from("<>&]\r\n\"'"), min_size=1).map(cleaned)
SEEDS = list(TARGETS[0].seeds())


def message(inner: str = "", body: str = "x") -> str:
    return f"<Message>{element('MessageBody', body)}{inner}</Message>"


def properties(*items: tuple[str, str, str]) -> str:
    fields = (element("Name", name) + element("Type", kind) + element("Value", value) for name, kind, value in items)
    return f"<UserProperties>{''.join(f'<PropertyValue>{one}</PropertyValue>' for one in fields)}</UserProperties>"


def read_one(text: str, queue: CloudAttributes = QUEUE) -> Any:
    (result,), _ = requests.read_messages(text.encode(), queue, "request")
    return result


def delivered(sent: NewMessage) -> bytes:
    stored = ReceivedMessage("id", "r", sent.body, sent.attributes, 1, 1, 2, 3, "", 8, 0, None, None, None, None)
    return responses.received([stored], is_batch=False).body


def route(line: str) -> requests.Route:
    method, target = line.split(" ")
    path, _, query = target.partition("?")
    return requests.route_of(Request(method, path, query, {}, b""))


HOSTILE = {
    "internal-entity": b'<!DOCTYPE Message [<!ENTITY a "aa">]><Message><MessageBody>&a;</MessageBody></Message>',
    "external-entity": b'<!DOCTYPE Message [<!ENTITY a SYSTEM "absent.txt">]><Message>&a;</Message>',
    "bare-doctype": b"<!DOCTYPE Message><Message/>",
    "utf-16-doctype": "<!DOCTYPE Message><Message/>".encode("utf-16"),
    "undefined-entity": b"<Message>&a;</Message>",
    "deep": b"<Message>" * 9 + b"</Message>" * 9,
    "wide": b"<Message>" + b"<a/>" * documents.ELEMENTS_MAX + b"</Message>",
    "long": b"<Message>" + b" " * documents.SIZE_BYTES_MAX + b"</Message>",
    "attributes": b"<Message " + b" ".join(b'a%d=""' % number for number in range(10_000)) + b"/>",
    "control-character": b"<Message>&#0;</Message>",
    "not-utf-8": b'<?xml version="1.0" encoding="latin-1"?><Message>\xe4</Message>',
    "other-root": b"<Queue/>",
    "truncated": b"<Message>",
    "empty": b"",
}


@pytest.mark.parametrize("name", HOSTILE)
def test_hostile_mns_xml_is_refused_as_malformed(name: str) -> None:
    with pytest.raises(MnsError) as caught:
        documents.parse(HOSTILE[name], "Message")
    assert (caught.value.code, caught.value.status) == ("MalformedXML", 400)


@pytest.mark.parametrize("form", ["<![CDATA[{}]]>", "{}"])
def test_the_largest_mns_message_is_not_taken_for_a_long_tag(form: str) -> None:
    text = "ä" * (MIB // 2)
    assert read_one(f"<Message><MessageBody>{form.format(text)}</MessageBody></Message>").body == text.encode()


def test_a_full_mns_batch_with_all_properties_is_accepted() -> None:
    one = message(properties(*((f"p{number}", "STRING", "v") for number in range(50))))
    messages, is_batch = requests.read_messages(f"<Messages>{one * 16}</Messages>".encode(), QUEUE, "request")
    assert is_batch
    assert [len(entry.attributes) for entry in messages if isinstance(entry, NewMessage)] == [50] * 16


@settings(max_examples=60)
@given(TEXTS)
def test_mns_message_text_stays_text(text: str) -> None:
    sent = read_one(message(properties(("p", "STRING", text)), body=text))
    root = ElementTree.fromstring(delivered(sent))
    assert root.findtext("{*}MessageBody") == root.findtext(".//{*}Value") == text


@settings(max_examples=40)
@given(st.binary(min_size=1), st.floats(allow_nan=False, allow_infinity=False) | st.integers(), st.booleans())
def test_the_mns_sdk_reads_the_properties_that_it_wrote(data: bytes, number: float, flag: bool) -> None:
    request = SendMessageRequest("q", "body", base64encode=False)
    user = {"d": ("BINARY", data), "n": ("NUMBER", number), "f": ("BOOLEAN", flag), "s": ("STRING", "<ä>")}
    request.user_properties = {name: MessagePropertyValue(*value) for name, value in user.items()}
    request.system_properties = {"baggage": MessageSystemPropertyValue("STRING", "a=b")}
    read = RecvMessageDecoder.decode(delivered(read_one(MessageEncoder.encode(request).decode())).decode(), False)
    for kind, written in (("User", request.user_properties), ("System", request.system_properties)):
        assert {name: vars(value) for name, value in read[f"{kind}Properties"].items()} == {
            name: vars(value) for name, value in written.items()
        }


def test_an_attribute_that_the_mns_sdk_cannot_read_as_its_type_is_a_string() -> None:
    attributes = [MessageAttribute("a", "String.Boolean", b"maybe"), MessageAttribute("b", "Number.x", b"0x1")]
    read = RecvMessageDecoder.decode(delivered(NewMessage(b"x", attributes)).decode(), False)
    assert [value.data_type for value in read["UserProperties"].values()] == ["STRING", "STRING"]


@settings(max_examples=200)
@given(st.sampled_from(SEEDS), st.data())
def test_a_damaged_mns_request_is_read_or_refused(seed: bytes, data: st.DataObject) -> None:
    start = data.draw(st.integers(0, len(seed)))
    end = data.draw(st.integers(start, min(len(seed), start + 40)))
    read_request(seed[:start] + data.draw(st.binary(max_size=8) | st.just(seed[start:end] * 2)) + seed[end:])


@pytest.mark.parametrize(
    "text",
    [
        "<Message/>",
        "<Message><MessageBody><b>markup</b></MessageBody></Message>",
        message("<MessageBody>again</MessageBody>"),
        message("<Priority>0</Priority>"),
        message("<Priority>17</Priority>"),
        message("<Priority>٣</Priority>"),
        message("<DelaySeconds>604801</DelaySeconds>"),
        message("<DelaySeconds>-1</DelaySeconds>"),
        message("<MessageGroupId>a b</MessageGroupId>"),
        message(properties(("a b", "STRING", "v"))),
        message(properties(("a", "DATE", "v"))),
        message(properties(("a", "NUMBER", "one"))),
        message(properties(("a", "BOOLEAN", "yes"))),
        message(properties(("a", "BINARY", "ä"))),
        message(properties(("a", "STRING", "v"), ("a", "STRING", "w"))),
        message(properties(*((f"p{number}", "STRING", "v") for number in range(51)))),
        message("<SystemProperties><SystemPropertyValue><Name>x</Name></SystemPropertyValue></SystemProperties>"),
        message(body="ä" * 513),
        message(properties(("a", "STRING", "v")), body="x" * 1_024),
    ],
    ids=lambda text: text[9:70],
)
def test_an_invalid_mns_message_fails_alone(text: str) -> None:
    body = f"<Messages>{text}{message('<DelaySeconds>604800</DelaySeconds>')}</Messages>".encode()
    (bad, good), _ = requests.read_messages(body, CloudAttributes(message_size_bytes_max=1_024), "request")
    assert isinstance(bad, MnsError)
    assert bad.code == "InvalidArgument"
    assert good == NewMessage(b"x", [], delay_s=604_800, priority=8)


@pytest.mark.parametrize(
    "entries", ["", message() * 17, message(body="x" * (MIB // 2 + 1)) * 2], ids=["empty", "many", "large"]
)
def test_an_mns_batch_is_limited(entries: str) -> None:
    with pytest.raises(MnsError, match="batch"):
        requests.read_messages(f"<Messages>{entries}</Messages>".encode(), QUEUE, "request")


def test_mns_follows_the_rules_of_a_fifo_queue() -> None:
    fifo, group = CloudAttributes(is_fifo=True), "<MessageGroupId>g</MessageGroupId>"
    for inner in ("", group + "<DelaySeconds>1</DelaySeconds>", group + "<Priority>1</Priority>"):
        assert isinstance(read_one(message(inner), fifo), MnsError)
    twins, _ = requests.read_messages(f"<Messages>{message(group) * 2}</Messages>".encode(), fifo, "request")
    assert [twin.deduplication_id for twin in twins if isinstance(twin, NewMessage)] == ["request-0", "request-1"]
    by_content = CloudAttributes(is_fifo=True, is_content_deduplicated=True)
    assert read_one(message(group), by_content).deduplication_id is None


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("PUT /topics/t", "InvalidRequestURL"),
        ("GET /?accountmeta=true", "InvalidRequestURL"),
        ("DELETE /queues", "InvalidRequestURL"),
        ("POST /queues/q", "InvalidRequestURL"),
        ("GET /queues/q/messages/more", "InvalidRequestURL"),
        ("GET /queues/q/messages?other=1", "InvalidQueryString"),
        ("GET /queues/q/messages?waitseconds=1&waitSeconds=2", "InvalidQueryString"),
        ("PUT /queues/-q", "InvalidQueueName"),
        ("PUT /queues/q.fifo", "InvalidQueueName"),
        ("GET /queues/a%0D%0Ab", "InvalidQueueName"),
        ("PUT /queues/" + "q" * 121, "QueueNameLengthError"),
    ],
)
def test_a_bad_mns_url_has_its_code(line: str, code: str) -> None:
    with pytest.raises(MnsError) as caught:
        route(line)
    assert caught.value.code == code


def test_mns_parameters_are_read_in_any_case_and_within_their_ranges() -> None:
    change = route("PUT /queues/q/messages?receiptHandle=a%2Db&visibilityTimeout=43200")
    assert (change.receipt_handle(), change.visibility_timeout_s()) == ("a-b", 43_200)
    beyond = route("GET /queues/q.fifo/messages?waitseconds=31&numOfMessages=17")
    for read, code in (
        (beyond.wait_s, "InvalidArgument"),
        (beyond.batch_size, "InvalidArgument"),
        (beyond.receipt_handle, "MissingReceiptHandle"),
        (beyond.visibility_timeout_s, "MissingVisibilityTimeout"),
    ):
        with pytest.raises(MnsError) as caught:
            read()
        assert caught.value.code == code


@pytest.mark.parametrize(
    ("error", "code", "status"),
    [
        (broker_errors.UnknownTopicId(), "QueueNotExist", 404),
        (broker_errors.GroupAuthorizationFailed(), "AccessDenied", 403),
        (broker_errors.Overloaded(), "QpsLimitExceeded", 400),
        (broker_errors.StorageQuotaExceeded(), "QpsLimitExceeded", 400),
        (broker_errors.UnsupportedVersion(), "InvalidArgument", 400),
        (broker_errors.UnknownTopicOrPartition(), "InternalError", 500),
        (broker_errors.LeaderNotAvailable(), "InternalError", 500),
    ],
)
def test_a_broker_error_has_its_mns_code(error: broker_errors.LogClusterError, code: str, status: int) -> None:
    converted = errors.from_broker(error)
    assert (converted.code, converted.status) == (code, status)


def test_a_long_text_is_refused_before_the_end_of_its_document() -> None:
    with pytest.raises(MnsError, match="characters of text"):
        documents.parse(b"<Message>" + b"\n" * (documents.TEXT_LENGTH_MAX + 1), "Message")
