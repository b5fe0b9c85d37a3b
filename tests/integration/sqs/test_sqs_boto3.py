"""boto3 against three brokers. Consecutive calls go to different brokers."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from itertools import cycle
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import boto3
import httpx
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

import logcluster.sync
from logcluster.model.limits import MIB
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.protocols.sqs.listener.component import Sqs
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.testing import Cluster, InProcessCluster
from tests.support.cluster.certificate_files import Files
from tests.support.job_workers import eventually

pytestmark = pytest.mark.small

PASSWORD = "a password for tests"


class Brokers:
    """Passes each call to the next broker."""

    def __init__(self, clients: list[Any]) -> None:
        self._clients = cycle(clients)

    def __getattr__(self, name: str) -> Any:
        return getattr(next(self._clients), name)

    def new_queue(self, name: str, **attributes: str) -> dict[str, str]:
        return {"QueueUrl": self.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]}

    def attribute(self, queue: dict[str, str], name: str) -> str:
        return self.get_queue_attributes(**queue, AttributeNames=[name])["Attributes"][name]

    def take(self, queue: dict[str, str], **options: Any) -> list[dict[str, Any]]:
        wanted = {"AttributeNames": ["All"], "MessageAttributeNames": ["All"], "WaitTimeSeconds": 20}
        return eventually(lambda: self.receive_message(**queue, **wanted, **options).get("Messages"))


@pytest.fixture(scope="module")
def connect() -> Iterator[Callable[..., Brokers]]:
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        session = boto3.Session(region_name="eu-west-1")

        def brokers_at(urls: list[str], key_id: str = "dummy", secret: str = "dummy", **options: Any) -> Brokers:
            options |= {"aws_access_key_id": key_id, "aws_secret_access_key": secret, "config": Config(proxies={})}
            return Brokers(
                [stack.enter_context(closing(session.client("sqs", endpoint_url=u, **options))) for u in urls]
            )

        yield brokers_at


@contextmanager
def refused(code: str, class_name: str = "ClientError", match: str | None = None) -> Iterator[None]:
    with pytest.raises(ClientError, match=match) as caught:
        yield
    assert (caught.value.response["Error"]["Code"], type(caught.value).__name__) == (code, class_name)


def metrics_of(http_port: int) -> str:
    return httpx.get(f"http://127.0.0.1:{http_port}/metrics", trust_env=False).text


class TestOpenSqsCluster:
    """The class bounds the cluster's life, because a process can run only one at a time."""

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls) -> Iterator[InProcessCluster]:
        with InProcessCluster(sqs=True, grpc=True) as running:
            yield running

    @pytest.fixture(scope="class")
    @classmethod
    def sqs(cls, cluster: InProcessCluster, connect: Callable[..., Brokers]) -> Brokers:
        return connect(cluster.sqs_urls)

    def test_boto3_creates_changes_lists_and_deletes_queues(self, sqs: Brokers) -> None:
        queue = sqs.new_queue("listed-a", DelaySeconds="1")
        sqs.new_queue("listed-b")
        with refused("QueueAlreadyExists", "QueueNameExists", match="attribute DelaySeconds"):
            sqs.new_queue("listed-a", DelaySeconds="2")
        sqs.set_queue_attributes(**queue, Attributes={"DelaySeconds": "2"})
        assert sqs.attribute(queue, "DelaySeconds") == "2"
        sqs.tag_queue(**queue, Tags={"a": "1", "b": "ü"})
        sqs.untag_queue(**queue, TagKeys=["a", "absent"])
        assert sqs.list_queue_tags(**queue)["Tags"] == {"b": "ü"}
        pages = sqs.get_paginator("list_queues").paginate(QueueNamePrefix="listed", PaginationConfig={"PageSize": 1})
        assert [[url[-8:] for url in page["QueueUrls"]] for page in pages] == [["listed-a"], ["listed-b"]]
        sqs.delete_queue(**queue)
        with refused("AWS.SimpleQueueService.NonExistentQueue", "QueueDoesNotExist"):
            sqs.send_message(**queue, MessageBody="late")

    def test_the_largest_message_keeps_its_content_until_it_is_deleted(self, sqs: Brokers) -> None:
        queue, attributes = sqs.new_queue("large"), {"b": {"DataType": "Binary", "BinaryValue": b"\xff"}}
        body = "\N{PILE OF POO}" * (MIB // 4 - 2)
        sent = sqs.send_message(**queue, MessageBody=body, MessageAttributes=attributes)
        (first,) = sqs.take(queue)
        assert (first["MessageId"], first["Body"] == body) == (sent["MessageId"], True)
        assert (first["MessageAttributes"], first["MD5OfBody"]) == (attributes, sent["MD5OfMessageBody"])
        sqs.change_message_visibility(**queue, ReceiptHandle=first["ReceiptHandle"], VisibilityTimeout=0)
        assert sqs.take(queue)[0]["Attributes"]["ApproximateReceiveCount"] == "2"
        for _ in range(2):
            sqs.delete_message(**queue, ReceiptHandle=first["ReceiptHandle"])
        assert sqs.attribute(queue, "ApproximateNumberOfMessagesNotVisible") == "0"
        with refused("ReceiptHandleIsInvalid", "ReceiptHandleIsInvalid"):
            sqs.delete_message(**queue, ReceiptHandle="made up \N{PILE OF POO}")

    def test_a_fifo_queue_drops_duplicates_and_holds_a_group_back(self, sqs: Brokers) -> None:
        queue = sqs.new_queue("ordered.fifo", FifoQueue="true", ContentBasedDeduplication="true")
        batch = [{"Id": str(n), "MessageBody": body, "MessageGroupId": "g"} for n, body in enumerate("aab")]
        numbers = [one["SequenceNumber"] for one in sqs.send_message_batch(**queue, Entries=batch)["Successful"]]
        assert numbers[0] == numbers[1] < numbers[2]
        (first,) = sqs.take(queue, VisibilityTimeout=600)
        assert "Messages" not in sqs.receive_message(**queue)
        sqs.delete_message_batch(**queue, Entries=[{"Id": "a", "ReceiptHandle": first["ReceiptHandle"]}])
        assert [(one["Body"], one["Attributes"]["SequenceNumber"]) for one in sqs.take(queue)] == [("b", numbers[2])]

    def test_the_query_protocol_returns_the_text_that_was_sent(self, sqs: Brokers) -> None:
        url, body = sqs.new_queue("query")["QueueUrl"], "<a>&amp;\r\n]]> ü+"
        httpx.post(url, data={"Action": "SendMessage", "MessageBody": body}, trust_env=False).raise_for_status()
        received = httpx.get(
            url, params={"Action": "ReceiveMessage", "WaitTimeSeconds": 20}, trust_env=False, timeout=30
        )
        assert ET.fromstring(received.content).findtext(".//{*}Message/{*}Body") == body

    def test_a_poll_that_hangs_up_leases_nothing(self, cluster: InProcessCluster, sqs: Brokers) -> None:
        queue, node = sqs.new_queue("left"), cluster._brokers.nodes[0]
        poll = {"Action": "ReceiveMessage", "WaitTimeSeconds": 20, "VisibilityTimeout": 600, **queue}
        with pytest.raises(httpx.ReadTimeout):
            httpx.post(cluster.sqs_urls[0], data=poll, trust_env=False, timeout=httpx.Timeout(30, read=0.3))
        eventually(lambda: not node.context.components.require(Sqs).listener.exchanges)
        sqs.send_message(**queue, MessageBody="a")
        assert sqs.take(queue)[0]["Attributes"]["ApproximateReceiveCount"] == "1"
        counted = 'logcluster_sqs_requests_total{action="ReceiveMessage",api="sqs",status="200"}'
        assert counted in metrics_of(node.context.config.listeners.http_port)

    @pytest.mark.long
    def test_a_dead_letter_returns_with_a_move_task(self, sqs: Brokers) -> None:
        dead = sqs.new_queue("dead")
        policy = {"deadLetterTargetArn": (arn := sqs.attribute(dead, "QueueArn")), "maxReceiveCount": 1}
        queue = sqs.new_queue("failing", RedrivePolicy=json.dumps(policy))
        assert json.loads(sqs.attribute(queue, "RedrivePolicy")) == policy
        assert [url[-8:] for url in sqs.list_dead_letter_source_queues(**dead)["queueUrls"]] == ["/failing"]
        sent = sqs.send_message(**queue, MessageBody="a")
        sqs.take(queue, VisibilityTimeout=0)
        (letter,) = sqs.take(dead, VisibilityTimeout=0)
        assert letter["MessageId"] == sent["MessageId"]
        assert letter["Attributes"]["DeadLetterQueueSourceArn"] == sqs.attribute(queue, "QueueArn")
        handle = sqs.start_message_move_task(SourceArn=arn)["TaskHandle"]
        assert sqs.take(queue, VisibilityTimeout=600)[0]["Body"] == "a"
        eventually(lambda: sqs.list_message_move_tasks(SourceArn=arn)["Results"][0]["Status"] == "COMPLETED")
        with refused("AWS.SimpleQueueService.UnsupportedOperation", "UnsupportedOperation"):
            sqs.cancel_message_move_task(TaskHandle=handle)
        sqs.purge_queue(**queue)
        assert sqs.attribute(queue, "ApproximateNumberOfMessagesNotVisible") == "0"


@pytest.mark.long
def test_boto3_needs_a_valid_signature_and_acls(tmp_path: Path, connect: Callable[..., Brokers]) -> None:
    make_secret_file(secret_file := tmp_path / "secret")
    with InProcessCluster(sqs=True, settings={"security": {"secret_file": secret_file}}) as cluster:
        queue = connect(cluster.sqs_urls).new_queue("guarded")
        with logcluster.sync.connect(cluster.bootstrap) as client:
            client.admin.create_user("root", PASSWORD)
        with logcluster.sync.connect(cluster.bootstrap, user="root", password=PASSWORD) as client:
            client.admin.create_user("ann", PASSWORD)
            root, ann = (client.admin.create_access_key(user) for user in ("root", "ann"))
            acl = Acl.allow("User:ann", AclOperation.WRITE, ResourceType.TOPIC, "sqs.guarded")
            client.admin.create_user("bob", PASSWORD)
            bob = client.admin.create_access_key("bob")
            kinds = ResourceType.TOPIC, ResourceType.GROUP
            client.admin.create_acls([Acl.allow("User:bob", AclOperation.READ, kind, "sqs.guarded") for kind in kinds])
            client.admin.create_acls([acl])
        eventually(lambda: all(acl in node.context.image().rights.acls for node in cluster._brokers.nodes))
        sender = connect(cluster.sqs_urls, ann.key_id, ann.secret)
        sender.send_message(**queue, MessageBody="a" * MIB)
        for call in (sender.receive_message, sender.purge_queue, sender.delete_queue):
            with refused("AccessDenied"):
                call(**queue)
        assert connect(cluster.sqs_urls, root.key_id, root.secret).take(queue)[0]["Attributes"]["SenderId"] == "ann"
        reader = connect(cluster.sqs_urls, bob.key_id, bob.secret)
        assert "Messages" not in reader.receive_message(**queue)
        with refused("AccessDenied"):
            reader.purge_queue(**queue)
        with refused("SignatureDoesNotMatch"):
            connect(cluster.sqs_urls, root.key_id, ann.secret).list_queues()
        with refused("InvalidClientTokenId"):
            connect(cluster.sqs_urls).list_queues()
        assert httpx.get(cluster.sqs_url, params={"Action": "ListQueues"}, trust_env=False).status_code == 403


@pytest.mark.long
@pytest.mark.cluster
def test_a_broker_that_stops_answers_a_long_poll_over_tls(tmp_path: Path, connect: Callable[..., Brokers]) -> None:
    files = Files(tmp_path)
    cert_file, key_file = files.issue("node", "127.0.0.1", "localhost")
    settings = {"tls": {"cert_file": str(cert_file), "key_file": str(key_file), "ca_file": str(files.ca_file)}}
    with Cluster.sync(1, settings=settings, tls=files.tls()) as cluster, ThreadPoolExecutor() as pool:
        sqs = connect(cluster.sqs_urls, verify=str(files.ca_file))
        queue = sqs.new_queue("secure")
        assert queue["QueueUrl"].startswith("https://")
        sqs.send_message(**queue, MessageBody="a" * MIB)
        assert len(sqs.take(queue, VisibilityTimeout=600)[0]["Body"]) == MIB
        poll = pool.submit(sqs.receive_message, **queue, WaitTimeSeconds=20)
        eventually(lambda: "logcluster_sqs_receives_waiting 1" in metrics_of(cluster.node(0).ports.http))
        cluster.stop(0)
        result = poll.result()
        assert ("Messages" in result, result["ResponseMetadata"]["HTTPHeaders"]["connection"]) == (False, "close")
