"""Every attribute of botocore's model reads back, is refused, or is listed as having no effect."""

from pathlib import Path

import pytest
from botocore.loaders import Loader

from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.model.cloud.messages import ReceivedMessage
from logcluster.model.cloud.queues import CloudAttributes
from logcluster.model.queues import LeaseCounts
from logcluster.protocols.sqs.core.aws.errors import SqsError
from logcluster.protocols.sqs.core.aws.messages import received_results
from logcluster.protocols.sqs.core.aws.queue_attributes import COUNTS, describe, parse_attributes, wanted_attributes

ARN = "arn:aws:sqs:us-east-1:123456789012:"
STORED = {
    "ContentBasedDeduplication": "true",
    "DeduplicationScope": "messageGroup",
    "DelaySeconds": "7",
    "FifoQueue": "true",
    "FifoThroughputLimit": "perMessageGroupId",
    "MaximumMessageSize": "2000",
    "MessageRetentionPeriod": "70",
    "ReceiveMessageWaitTimeSeconds": "8",
    "RedriveAllowPolicy": '{"redrivePermission": "denyAll"}',
    "RedrivePolicy": f'{{"deadLetterTargetArn": "{ARN}dead.fifo", "maxReceiveCount": 3}}',
    "VisibilityTimeout": "9",
}
IGNORED = {"KmsDataKeyReusePeriodSeconds": "300"}
REFUSED = {"Policy", "KmsMasterKeyId", "SqsManagedSseEnabled"}
READ_ONLY = {"QueueArn", "CreatedTimestamp", "LastModifiedTimestamp", *COUNTS}


def names_of(shape):
    return set(Loader().load_service_model("sqs", "service-2")["shapes"][shape]["enum"]) - {"All"}


def test_every_queue_attribute_is_accounted_for():
    assert wanted_attributes(names_of("QueueAttributeName")) == {*STORED, *IGNORED, *REFUSED, *READ_ONLY}
    entry = CloudEntry(name="a.fifo", attributes=CloudAttributes(**parse_attributes(STORED | IGNORED, is_fifo=True)))
    described = describe(entry.described(), LeaseCounts(0, 0, 0), ARN.__add__)
    assert described.items() >= STORED.items()
    assert described.keys() >= READ_ONLY
    for name in (*REFUSED, *READ_ONLY, *IGNORED):
        with pytest.raises(SqsError, match=name):
            parse_attributes({name: "true"}, is_fifo=True)
    page = (Path(__file__).parents[4] / "docs/reference/sqs-compatibility.md").read_text()
    assert [name for name in (*IGNORED, *REFUSED) if f"`{name}`" not in page] == []


def test_every_system_attribute_of_a_message_can_be_received():
    message = ReceivedMessage("id", "handle", b"body", (), 1, 1, 1, 1, "user", 8, 1, "group", "unique", "trace", "a")
    for name in names_of("MessageSystemAttributeName"):
        (result,) = received_results([message], [name], [], is_fifo=True, arn_of=str)
        assert list(result["Attributes"]) == [name]
