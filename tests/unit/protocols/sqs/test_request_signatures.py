"""Signatures of SQS and MNS requests, made by the signers of botocore and of the MNS SDK."""

from __future__ import annotations

import hashlib
import time
from base64 import b64encode
from dataclasses import replace
from email.utils import formatdate
from typing import Literal
from urllib.parse import quote, urlencode, urlsplit

import pytest
from botocore.auth import SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from hypothesis import given, settings, strategies as st
from mns.auth import Credentials as MnsCredentials
from mns.mns_client import MNSClient

from logcluster.broker.authentication.key_seals import KeySeals
from logcluster.broker.requests.access import Access, Operation
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import BrokerNotAvailable
from logcluster.model.rights import EVERYBODY, Acl, AclOperation, ResourceType, User
from logcluster.protocols.sqs.core.http import Request, SignatureRefused
from logcluster.protocols.sqs.core.signatures import SKEW_MS_MAX, aws_signature, mns_signature
from logcluster.protocols.sqs.listener import signatures
from logcluster.protocols.sqs.listener.signatures import AccessKeySignatures
from logcluster.runtime.entropy import SeededEntropy

HOST = "127.0.0.1:9324"
SEALS = KeySeals(["c" * 32], SeededEntropy(1).random_id)
KEY = SEALS.new_key("alice", "LCAKALICE", 0)
SECRET = SEALS.secret_of("alice", KEY) or ""
ALICE = User(name="alice", is_super=True, access_keys=(KEY,))
CONNECTED = Caller(ANONYMOUS, "sqs", "127.0.0.1", "")
TARGET = {"X-Amz-Target": "AmazonSQS.SendMessage"}


class Node:
    """The signature check of a node whose users and clock a test sets."""

    def __init__(self, seals: KeySeals = SEALS) -> None:
        self.rights: RightsImage | None = RightsImage(users={"alice": ALICE})
        self.ahead_ms = 0
        self.failures: list[tuple[str, str]] = []
        access = Access(rights=lambda: self.rights)
        self.signatures = AccessKeySignatures(
            rights=lambda: self.rights,
            seals=seals,
            now_ms=lambda: int(time.time() * 1_000) + self.ahead_ms,
            check_access=lambda caller: access.check(caller, Operation.CONNECT),
            on_failure=lambda _peer, user, reason: self.failures.append((user, reason)),
        )

    def judge(self, request: Request, scheme: Literal["sqs", "mns"] = "sqs", connected: Caller = CONNECTED) -> str:
        """Return the principal, or the problem."""
        try:
            return self.signatures.identify(request, connected, scheme).principal
        except SignatureRefused as refusal:
            return refusal.problem


def aws(
    target: str = "/",
    body: bytes = b"{}",
    headers: dict[str, str] = TARGET,
    *,
    region: str = "us-east-1",
    key: tuple[str, str] = (KEY.key_id, SECRET),
    expires: int | None = None,
) -> Request:
    request = AWSRequest("POST", f"http://{HOST}{target}", headers=headers, data=body if expires is None else b"")
    scope = Credentials(*key), "sqs", region
    (SigV4Auth(*scope) if expires is None else SigV4QueryAuth(*scope, expires)).add_auth(request)
    url = urlsplit(request.url)
    received = {name.lower(): value.encode().decode("latin-1") for name, value in request.headers.items()}
    return Request("POST", url.path, url.query, {"host": HOST, **received}, request.body or b"")


def mns(body: bytes = b"<Message/>", *, date_header: str = "date", raw_md5: bool = False) -> Request:
    digest, date = hashlib.md5(body), formatdate(usegmt=True)
    md5 = b64encode(digest.digest() if raw_md5 else digest.hexdigest().encode()).decode()
    headers = {"content-md5": md5, "content-type": "text/xml", "x-mns-version": "2015-06-06", date_header: date}
    signer = MNSClient(f"http://{HOST}", "unused", "unused")
    headers["authorization"] = signer.get_signature(
        "POST", {**headers, "date": date}, "/queues/q/messages?a=b", MnsCredentials(KEY.key_id, SECRET)
    )
    return Request("POST", "/queues/q/messages", "a=b", headers, body)


def with_header(request: Request, name: str, value: str) -> Request:
    return request._replace(headers={**request.headers, name: value})


def edited(request: Request, old: str, new: str) -> Request:
    assert old in request.headers["authorization"]
    return with_header(request, "authorization", request.headers["authorization"].replace(old, new))


@settings(max_examples=60)
@given(
    path=st.lists(st.text(max_size=6).filter(lambda part: part not in (".", "..")), max_size=3),
    query=st.lists(st.tuples(st.text(min_size=1, max_size=5), st.text(max_size=5)), max_size=4),
    headers=st.dictionaries(st.sampled_from(["A", "x-b", "Content-Type"]), st.text("ab ,;=é\u0105\t", max_size=8)),
    body=st.binary(max_size=40),
    region=st.text("abc-1", max_size=8),
    expires=st.sampled_from([None, 600]),
)
def test_whatever_botocore_signs_is_accepted_and_another_body_is_not(
    *,
    path: list[str],
    query: list[tuple[str, str]],
    headers: dict[str, str],
    body: bytes,
    region: str,
    expires: int | None,
) -> None:
    target = "/" + "/".join(quote(part, safe="") for part in path) + "?" + urlencode(query, quote_via=quote)
    request = aws(target, body, headers, region=region, expires=expires)
    assert Node().judge(request) == "alice"
    assert Node().judge(request._replace(body=request.body + b" ")) == "mismatch"


@pytest.mark.parametrize("expires", [None, 600])
def test_every_signed_part_of_an_aws_request_is_protected(expires: int | None) -> None:
    node, request = Node(), aws("/1/q?a=b%2Bc", expires=expires)
    assert node.judge(request) == "alice"  # the signing key is now cached
    for changed in (
        request._replace(method="GET"),
        request._replace(path="/1/r"),
        request._replace(query=request.query + "&Action=PurgeQueue"),
        request._replace(query=request.query.replace("b%2Bc", "b+c")),
        with_header(request, "host", "other"),
        with_header(request, "x-amz-target", "AmazonSQS.PurgeQueue"),
        aws(key=(KEY.key_id, "wrong"), expires=expires),
    ):
        assert node.judge(changed) == "mismatch"
    assert [user for user, _ in node.failures] == ["alice"] * 7


def test_a_claimed_body_hash_is_not_believed() -> None:
    assert Node().judge(aws(headers={"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"})) == "mismatch"


def test_the_host_and_the_action_must_be_signed_once() -> None:
    node = Node()
    assert node.judge(with_header(aws(headers={}), "x-amz-target", "AmazonSQS.PurgeQueue")) == "malformed"
    assert node.judge(edited(aws(), "host;", "")) == "malformed"
    assert node.judge(edited(aws(), "host;", "host;host;")) == "malformed"


def test_a_signing_key_of_another_day_is_refused() -> None:
    request = aws()
    with pytest.raises(SignatureRefused, match="date of the credential"):
        aws_signature(edited(request, request.headers["x-amz-date"][:8], "20200101"), int(time.time() * 1_000))


@pytest.mark.parametrize(("minutes", "expected"), [(-17, "skewed"), (-13, "alice"), (13, "alice"), (17, "skewed")])
def test_clocks_may_differ_by_fifteen_minutes(minutes: int, expected: str) -> None:
    node = Node()
    node.ahead_ms = minutes * 60_000
    assert (node.judge(aws()), node.judge(mns(), "mns")) == (expected, expected)


@pytest.mark.parametrize(
    ("expires", "age_ms", "expected"),
    [(7_200, 4 * SKEW_MS_MAX, "alice"), (60, 120_000, "skewed"), (604_801, 0, "malformed")],
)
def test_a_presigned_url_lasts_as_long_as_it_says(expires: int, age_ms: int, expected: str) -> None:
    node = Node()
    node.ahead_ms = age_ms
    assert node.judge(aws(expires=expires)) == expected


def test_what_the_mns_sdk_signs_is_accepted_and_protected() -> None:
    node, request = Node(), mns()
    for valid in (request, mns(raw_md5=True), mns(date_header="x-mns-date")):
        assert node.judge(valid, "mns") == "alice"
    for changed in (
        request._replace(body=b"<Other/>"),
        with_header(request, "content-md5", ""),
        with_header(request, "x-mns-prefix", "a"),
        request._replace(method="DELETE"),
        request._replace(path="/queues/r/messages"),
        request._replace(query="a=c"),
    ):
        assert node.judge(changed, "mns") == "mismatch"
    assert (node.judge(request, "sqs"), node.judge(aws(), "mns")) == ("malformed", "malformed")


def test_version_4_of_mns_is_read_as_the_java_sdk_signs_it() -> None:
    headers = {
        "date": "Sun, 27 Dec 2026 12:09:07 GMT",
        "content-type": "text/xml",
        "x-mns-version": "2015-06-06",
        "user-agent": "unsigned",
        # From MNSV4Signer of aliyun-sdk-mns 2.0.0.
        "authorization": "MNS4-HMAC-SHA256 Credential=id/20261227/cn-hangzhou/mns/aliyun_v4_request,"
        "Signature=706bd31c505c9f6b749b6ee0043ca9255144adad12f5aca284a14b5735726c30",
    }
    request = Request("DELETE", "/queues/q/messages", "peekonly&ReceiptHandle=a+b%2F%C3%A9", headers, b"")
    for candidate, is_valid in ((request, True), (request._replace(query="peekonly"), False)):
        signature = mns_signature(candidate, 1_798_373_347_000)
        assert signature is not None
        assert (signature.key_id, signature.matches(signature.signing_key("secret"))) == ("id", is_valid)


@settings(max_examples=150)
@given(data=st.data())
def test_a_damaged_signature_raises_only_a_refusal(data: st.DataObject) -> None:
    request = data.draw(st.sampled_from([aws(), aws(expires=60), mns()]))
    name = data.draw(st.sampled_from(["query", *sorted(request.headers)]))
    text = request.headers.get(name, request.query)
    start = data.draw(st.integers(0, len(text)))
    text = text[:start] + data.draw(st.text("09/,=:%+- Z\xb2\xff", max_size=9)) + text[start + 2 :]
    request = request._replace(query=text) if name == "query" else with_header(request, name, text)
    for scheme in ("sqs", "mns"):
        assert Node().judge(request, scheme) in ("alice", "missing", "malformed", "unknown-key", "mismatch", "skewed")


@pytest.mark.parametrize("after", [replace(ALICE, access_keys=()), User(name="bob", is_super=True)])
def test_a_key_stops_working_when_it_or_its_user_is_deleted(after: User) -> None:
    node = Node()
    assert node.judge(aws()) == "alice"
    node.rights = RightsImage(users={after.name: after})
    assert node.judge(aws()) == "unknown-key"


def test_a_secret_that_is_sent_as_the_key_id_is_not_logged() -> None:
    node = Node()
    assert node.judge(aws(key=(SECRET, KEY.key_id))) == "unknown-key"
    assert node.failures == [("", "the access key does not exist")]


def test_a_key_from_a_cluster_with_another_secret_is_refused_with_the_reason() -> None:
    node = Node(KeySeals(["d" * 32], SeededEntropy(2).random_id))
    assert node.judge(aws()) == "unknown-key"
    assert node.failures == [("alice", "the access key was encrypted with another cluster secret")]


def test_without_users_any_signature_is_accepted_but_not_before_the_users_are_known() -> None:
    node = Node()
    node.rights = RightsImage()
    assert node.judge(with_header(aws(), "authorization", "nonsense")) == ANONYMOUS
    node.rights = None
    with pytest.raises(BrokerNotAvailable):
        node.judge(aws())


def test_an_unsigned_request_is_from_its_certificate_or_anonymous() -> None:
    node, unsigned = Node(), Request("POST", "/", "", {"host": HOST}, b"")
    assert node.judge(unsigned) == "missing"
    assert node.judge(unsigned, connected=CONNECTED._replace(principal="CN=billing")) == "CN=billing"
    everybody = Acl.allow(EVERYBODY, AclOperation.WRITE, ResourceType.TOPIC, "sqs.q")
    node.rights = RightsImage(users={"alice": ALICE}, acls={everybody: None})
    assert node.judge(unsigned) == "missing"
    node.rights = RightsImage(users={"alice": ALICE}, acls={everybody._replace(principal="User:anonymous"): None})
    assert (node.judge(unsigned), node.judge(unsigned, "mns")) == (ANONYMOUS, ANONYMOUS)


def test_a_signed_request_does_not_keep_the_privileges_of_its_certificate() -> None:
    connected = CONNECTED._replace(principal="CN=node", is_node=True, is_external=True)
    assert Node().signatures.identify(aws(), connected, "sqs") == CONNECTED._replace(
        principal="alice", is_external=True
    )


def test_the_cache_of_signing_keys_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signatures, "SIGNING_KEYS_MAX", 3)
    node = Node()
    assert {node.judge(aws(region=f"r{number}")) for number in range(10)} == {"alice"}
    assert len(node.signatures._signing_keys) <= 3
