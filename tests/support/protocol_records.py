"""Records as the AMQP, MQTT and SQS listeners store them, made with the listeners' own codecs."""

from __future__ import annotations

from typing import Any

from logcluster.client.records import ConsumerRecord
from logcluster.core.amqp.messages import Publication
from logcluster.core.amqp.named_properties import encode_properties
from logcluster.core.cloud.records import record_of
from logcluster.core.mqtt import messages as mqtt
from logcluster.model.cloud.messages import MessageAttribute, NewMessage
from logcluster.model.cloud.queues import CloudAttributes

NOW_MS = 1_700_000_000_000
HOSTILE = "<script>alert(1)</script>\x1b[2J\n\u202e"


def amqp_record(exchange: str = "shop", routing_key: str = "order.paid", **properties: Any) -> ConsumerRecord:
    message = Publication(exchange, routing_key, encode_properties(properties), b"work", NOW_MS).message
    return ConsumerRecord("amqp.jobs", 0, 7, NOW_MS, *message)


def mqtt_record(qos: int = 1, *, retain: bool = False, **properties: Any) -> ConsumerRecord:
    publication = mqtt.Publication(b"plant/7", b"21.5", qos, retain, mqtt.Properties(**properties))
    return ConsumerRecord("mqtt", 0, 7, NOW_MS, b"plant/7", b"21.5", mqtt.record_headers(publication, b"sensor-7"))


def sqs_record(*attributes: tuple[str, str, bytes], is_fifo: bool = False, **fields: Any) -> ConsumerRecord:
    new = NewMessage(b"work", [MessageAttribute(*one) for one in attributes], **fields)
    queue = CloudAttributes(is_fifo=is_fifo)
    message = record_of(new, queue, message_id=None if is_fifo else "id-1", sender="alice", wall_ms=NOW_MS)
    return ConsumerRecord("sqs.jobs.fifo" if is_fifo else "sqs.jobs", 0, 7, NOW_MS, *message)
