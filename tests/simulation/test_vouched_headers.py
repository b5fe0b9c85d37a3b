"""No way into a topic lets a user supply a header that brokers vouch for. Kafka's batches take the native path."""

from functools import partial

import pytest
from judged_broker import context_of
from support.sim.teams import ANN, with_teams

from logcluster.core.amqp import properties as fields
from logcluster.core.amqp.dead_letters import dead_letter
from logcluster.core.amqp.messages import Publication, to_delivery
from logcluster.core.amqp.tables import encode_value, short_string
from logcluster.core.cloud.records import details_of, record_of
from logcluster.core.mqtt import messages as mqtt
from logcluster.model.cloud.messages import MessageAttribute, NewMessage
from logcluster.model.cloud.queues import CloudAttributes, Redrive
from logcluster.model.errors import InvalidRecord
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.messages import Message
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.record_messages import record_message


def properties(user):
    found = {fields.USER_ID: short_string(user), fields.CONTENT_TYPE: short_string(b"text/plain")}
    return fields.join_properties(fields.with_raw_headers(found, {b"CC": encode_value(["secret"])}))


MOVE_ID = f"move {'0' * 32} 7 "
FORGED = [
    ("amqp.properties", properties(b"ann")),
    ("amqp.properties", properties(b"root")),
    ("amqp.exchange", b"secret"),
    ("amqp.bcc", encode_value(["secret"])),
    ("amqp.dead-letter-path", b"12345678"),
    ("sqs.sender", b"root"),
    ("sqs.id", b"chosen"),
    ("dlq.topic", b"sqs.secret"),
    ("logcluster.message_id", MOVE_ID.encode()),
    ("mqtt.client_id", b"lamp"),
    ("own", b"kept"),
]


def amqp_claims(message):
    content = to_delivery(message, "q")
    return {
        "user_id": fields.string_of(fields.split_properties(content.properties), fields.USER_ID) == b"root",
        "exchange": content.exchange == "secret",
        "routing keys": "secret" in dead_letter(message, NamedQueue(name="q"), "rejected", 0).routing_keys,
        "path": "amqp.dead-letter-path" in dict(message.headers),
    }


def sqs_claims(message):
    details = details_of(message.headers)
    return {
        "SenderId": details.sender == "root",
        "MessageId": details.message_id == "chosen",
        "origin": details.source_queue == "secret",
        "move ID": ("logcluster.message_id", MOVE_ID.encode()) in message.headers,
    }


def mqtt_claims(message):
    return {"client ID": mqtt.read_record(b"t", b"", message.headers, 0).client_id == b"lamp"}


CLAIMS = {"amqp.q": amqp_claims, "amqp-host.q": amqp_claims, "sqs.q": sqs_claims, "mqtt": mqtt_claims}


async def send(teams, topic, value, *, compression="none", padding=0, headers=FORGED, key=b"secret", **options):
    async with teams.ann.producer(compression=compression) as producer:
        await producer.send(topic, value + b" " * padding, key, headers, **options)


async def typed(teams, topic, value):
    request = data_pb2.ProduceRequest(acks=data_pb2.ACKS_ALL)
    request.partitions.add(topic=topic).records.records.append(record_message(b"secret", value, FORGED))
    handler = teams.nodes[0].node.listeners.lane._registered["/logcluster.v1.DataService/Produce"]

    async def call():
        await handler.unary_unary(request, context_of(ANN))

    await teams.on(0, call())


async def transactional(teams, topic, value, *, prepare=False):
    async with teams.ann.producer(transactional_id="t") as producer, producer.transaction(prepare=prepare) as txn:
        txn.send_nowait(topic, value, b"secret", FORGED)
        if prepare:
            await teams.ann.resume(await txn.prepare()).commit()


async def recurring(teams, topic, value):
    await teams.ann.admin.schedules.create(
        topic, cron="* * * * * *", topic=topic, value=value, key="secret", headers=FORGED
    )


async def dead_lettered(teams, topic, value):
    await teams.ann.admin.create_topic(source := f"for-{topic}", partitions=1)
    await teams.ann.admin.alter_group_config(source, {"queue.dead.letter.topic": topic})
    await send(teams, source, value)
    await teams.reject(source, source)


WAYS = {
    **{codec: partial(send, compression=codec, padding=5_000) for codec in ("none", "gzip", "snappy", "lz4", "zstd")},
    "large": partial(send, compression="zstd", padding=900_000),
    "typed": typed,
    "transaction": transactional,
    "prepared": partial(transactional, prepare=True),
    "delayed": partial(send, delay_ms=100),
    "message ID": partial(send, message_id="m"),
    "dead letter": dead_lettered,
    "recurring": recurring,
}


async def try_all_ways(teams):
    async with teams.denied("amqp.secret"), teams.denied("amqp-host.secret"):
        for topic, claims in CLAIMS.items():
            assert all(claims(Message(b"secret", b"", FORGED)).values())
            await teams.root.admin.create_topic(topic, partitions=1)
            for name, way in WAYS.items():
                await way(teams, topic, name.encode())
        await teams.world.sleep_ms(2_000)
    for topic, claims in CLAIMS.items():
        records = {record.value.strip().decode(): record for record in await teams.records(topic)}
        assert records.keys() == WAYS.keys()
        for name, record in records.items():
            forged = [field for field, holds in claims(Message(record.key, b"", record.headers)).items() if holds]
            assert (forged, record.key, dict(record.headers)["own"]) == ([], b"secret", b"kept"), (topic, name)


@with_teams()
async def test_no_way_in_supplies_a_vouched_header(teams):
    await try_all_ways(teams)


@with_teams(**{"broker.validate_records": False})
async def test_that_also_holds_without_validation(teams):
    await try_all_ways(teams)


def test_listeners_escape_the_headers_of_every_protocol():
    attributes = [MessageAttribute(name, "Binary", value) for name, value in FORGED]
    sqs = record_of(NewMessage(b"x", attributes=attributes), CloudAttributes(), message_id="i", sender="ann", wall_ms=0)
    user = mqtt.Properties(user=tuple((name, value.decode(errors="replace")) for name, value in FORGED))
    table = fields.with_raw_headers({}, {name.encode(): encode_value(value) for name, value in FORGED})
    for headers in (
        sqs.headers,
        mqtt.record_headers(mqtt.Publication(b"t", b"", 0, properties=user), b"own"),
        Publication("", "q", fields.join_properties(table), b"", 0).message.headers,
    ):
        assert set(headers) & set(FORGED) <= {("own", b"kept")}
    assert {one.name for one in details_of(sqs.headers).attributes} == dict(FORGED).keys()


@with_teams()
async def test_a_copy_keeps_everything_that_its_writer_may_claim(teams):
    own = [("amqp.properties", properties(b"ann")), ("amqp.exchange", b"open"), ("sqs.sender", b"ann")]
    for topic, headers in (("archive", FORGED), ("amqp.q", own), ("sqs.q", own)):
        await teams.root.admin.create_topic(topic, partitions=1)
        await send(teams, topic, b"", headers=headers)
        assert list((await teams.records(topic))[0].headers) == headers
    with pytest.raises(InvalidRecord, match="reserved"):
        await send(teams, "sqs.q", b"", message_id=MOVE_ID)

    async with teams.denied("amqp.secret"):
        for key in (b"secret", b"q"):
            await send(teams, "amqp.q", b"", headers=own[:1], key=key)
    for record in (await teams.records("amqp.q"))[1:]:
        message = Message(record.key, b"", record.headers)
        assert not amqp_claims(message)["routing keys"]
        assert b"text/plain" in to_delivery(message, "q").properties


@with_teams()
async def test_rewritten_batches_keep_their_records_and_their_order(teams):
    await teams.root.admin.create_topic("sqs.q", partitions=1)
    now_ms = teams.world.driver.clock.now_ms()
    sent = [(None if n % 3 else b"", b"%99d" % n if n % 7 else None, now_ms - n % 500) for n in range(1_500)]
    async with teams.ann.producer(linger_ms=0) as producer:
        for n, (key, value, time_ms) in enumerate(sent):
            producer.send_nowait("sqs.q", value, key, [("é", None), *[("sqs.id", b"x")] * (n < 900)], 0, time_ms)
            if n % 1_000 == 999:
                await teams.world.sleep_ms(0)
    records = await teams.records("sqs.q")
    assert [(one.key, one.value, one.timestamp_ms) for one in records] == sent
    assert {tuple(one.headers) for one in records} == {(("é", None),)}


@with_teams(brokers=3)
async def test_the_sender_survives_a_redrive_policy_and_a_move_task(teams):
    await teams.create("dead")
    await teams.create("q", redrive=Redrive("dead", 1))
    for via in teams.nodes:
        await teams.send("q", [via], via=via)
    await teams.fail("q")
    await teams.world.sleep_ms(1_000)
    await teams.ask("start_move", "dead", None, None)
    await teams.ended_move("dead")
    assert [message.sender for message in await teams.receive("q")] == ["root"] * 3
