"""Calls that name several things, or one through another: each is judged, and the others go on."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from judged_broker import JudgedBroker, user

from logcluster.core.metadata.records import AclRecord, MetadataRecord, UserRecord
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    GroupAuthorizationFailed,
    TopicAuthorizationFailed,
    TransactionalIdAuthorizationFailed,
)
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType, User
from logcluster.record.builder import build_batch
from logcluster.wire.gen.logcluster.v1 import rights_pb2
from logcluster_sim.world import World, WorldOptions

ALICE, ROOT = user("alice"), user("root")
GROUPS = "/logcluster.v1.GroupService"
TRANSACTIONS = "/logcluster.v1.TransactionService"
ADMIN = "/logcluster.v1.AdminService"
GROUP, TOPIC = ResourceType.GROUP, ResourceType.TOPIC
REFUSED = TopicAuthorizationFailed.code
BOTH = [{"topic": "orders", "partition": 0}, {"topic": "secret", "partition": 0}]


def allow(operation: AclOperation, kind: ResourceType, name: str) -> AclRecord:
    return AclRecord(
        acl=Acl("User:alice", "*", Permission.ALLOW, operation, kind, PatternType.LITERAL, name), is_removed=False
    )


def play(script: Callable[[JudgedBroker], Awaitable[None]], *rules: MetadataRecord) -> None:
    """Run the script at a broker where alice may do only this."""
    world = World(1, WorldOptions(brokers=1))

    async def main() -> None:
        await world.start()
        node = world.nodes[0].node
        assert node is not None
        async with world.connect(world.driver) as client:
            for topic in ("orders", "secret"):
                await client.admin.create_topic(topic, partitions=1)
            async with client.producer() as producer:
                await producer.send("orders", b"value")
            async with client.consumer("orders", group="other", start="earliest") as consumer:
                await anext(aiter(consumer))  # there are coordinators now
        broker = JudgedBroker(node)
        broker.publish([UserRecord(user=User(name="root", is_super=True)), *rules])
        await script(broker)

    world.run(main)


def codes(parts: Any) -> list[int]:
    return [part.error.code for part in parts]


def test_offsets_are_committed_read_and_forgotten_for_topics_that_one_may_read() -> None:
    topics = [{"topic": "secret", "partitions": [0]}, {"topic": "orders", "partitions": [0]}]

    async def script(broker: JudgedBroker) -> None:
        async def ask(method: str, caller: Caller = ALICE, **fields: Any) -> Any:
            return (await broker.call(f"{GROUPS}/{method}", caller, group="g", **fields))[1]

        committed = await ask("CommitOffsets", offsets=[*BOTH, *BOTH])
        assert codes(committed.results) == [0, REFUSED, 0, REFUSED]
        await ask("CommitOffsets", ROOT, offsets=BOTH)
        assert [item.topic for item in (await ask("FetchOffsets", ROOT)).offsets] == ["orders", "secret"]
        assert [item.topic for item in (await ask("FetchOffsets")).offsets] == ["orders"]
        named = (await ask("FetchOffsets", topics=topics)).offsets
        assert [(item.topic, item.error.code) for item in named] == [("secret", REFUSED), ("orders", 0)]
        assert not named[0].HasField("offset")
        assert codes((await ask("DeleteOffsets", topics=topics)).results) == [REFUSED, 0]
        assert [item.topic for item in (await ask("FetchOffsets", ROOT)).offsets] == ["secret"]

    play(
        script,
        allow(AclOperation.READ, GROUP, "g"),
        allow(AclOperation.DELETE, GROUP, "g"),
        allow(AclOperation.READ, TOPIC, "orders"),
    )


def test_topics_are_judged_when_only_their_ids_are_given() -> None:
    async def script(broker: JudgedBroker) -> None:
        _, metadata = await broker.call("/logcluster.v1.MetadataService/GetMetadata", ROOT, all_topics=True)
        ids = {topic.name: topic.topic_id for topic in metadata.topics}
        offsets = [{"topic_id": ids[name], "partition": 0} for name in ("secret", "orders")]
        _, committed = await broker.call(f"{GROUPS}/CommitOffsets", ALICE, group="g", offsets=offsets)
        assert codes(committed.results) == [REFUSED, 0]
        assert "secret" not in str(committed)

    play(script, allow(AclOperation.READ, GROUP, "g"), allow(AclOperation.READ, TOPIC, "orders"))


def test_a_description_of_a_group_tells_nothing_of_topics_that_one_may_not_see() -> None:
    async def script(broker: JudgedBroker) -> None:
        heartbeat = {"group": "g", "member_id": "m", "subscription": {"topics": ["orders", "secret"]}}
        await broker.call(f"{GROUPS}/Heartbeat", ROOT, **heartbeat)
        await broker.call(f"{GROUPS}/CommitOffsets", ROOT, group="g", offsets=BOTH)
        _, everything = await broker.call(f"{GROUPS}/DescribeGroups", ROOT, groups=["g"])
        _, something = await broker.call(f"{GROUPS}/DescribeGroups", ALICE, groups=["g"])
        assert str(everything).count("secret") > 1
        assert "secret" not in str(something)
        assert "orders" in str(something.groups[0].members)
        assert (everything.groups[0].hidden_topic_count, something.groups[0].hidden_topic_count) == (0, 1)

    play(script, allow(AclOperation.DESCRIBE, GROUP, "g"), allow(AclOperation.DESCRIBE, TOPIC, "orders"))


def test_a_group_whose_topics_are_all_hidden_is_refused_and_not_shown_as_empty() -> None:
    async def script(broker: JudgedBroker) -> None:
        await broker.call(f"{GROUPS}/CommitOffsets", ROOT, group="g", offsets=BOTH[1:])
        for method, fields in (("DescribeGroups", {"groups": ["g"]}), ("FetchOffsets", {"group": "g"})):
            found, response = await broker.call(f"{GROUPS}/{method}", ALICE, **fields)
            assert found == {REFUSED}
            assert "secret" not in str(response)

    play(script, allow(AclOperation.DESCRIBE, GROUP, "g"))


def test_events_name_only_topics_that_the_caller_may_describe() -> None:
    async def script(broker: JudgedBroker) -> None:
        member = user("member")
        reads = allow(AclOperation.READ, TOPIC, "secret").acl._replace(principal="User:member")
        others = [reads._replace(resource_name="orders"), reads._replace(resource_type=GROUP, resource_name="g")]
        broker.publish([AclRecord(acl=others[1])])
        heartbeat = {"group": "g", "member_id": "m", "subscription": {"topic_regex": ".*"}}
        assert not (await broker.call(f"{GROUPS}/Heartbeat", member, **heartbeat))[0]
        for records in ([AclRecord(acl=reads), AclRecord(acl=others[0])], [AclRecord(acl=reads, is_removed=True)]):
            broker.publish(records)
            await asyncio.sleep(2)
        everything = str((await broker.call(f"{GROUPS}/ListGroupEvents", ROOT, group="g"))[1])
        something = str((await broker.call(f"{GROUPS}/ListGroupEvents", ALICE, group="g"))[1])
        assert "secret was added" in everything and "secret was removed" in everything
        assert "secret" not in something
        assert "orders was added" in something

    play(script, allow(AclOperation.DESCRIBE, GROUP, "g"), allow(AclOperation.DESCRIBE, TOPIC, "orders"))


def test_replicas_of_a_hidden_topic_are_refused_when_it_is_named() -> None:
    async def script(broker: JudgedBroker) -> None:
        assert (await broker.call(f"{ADMIN}/DescribeReplicas", ALICE, topics=["secret"]))[0] == {REFUSED}
        _, shown = await broker.call(f"{ADMIN}/DescribeReplicas", ALICE)
        assert [replica.topic for replica in shown.replicas] == ["orders"]

    play(script, allow(AclOperation.DESCRIBE, TOPIC, "orders"))


def test_naming_the_queue_group_of_a_topic_takes_the_right_to_work_in_it() -> None:
    async def script(broker: JudgedBroker) -> None:
        for group, is_allowed in (("g", True), ("theirs", False)):
            config, expected = {"queue.group": group}, set() if is_allowed else {GroupAuthorizationFailed.code}
            assert (await broker.call(f"{ADMIN}/AlterTopicConfig", ALICE, topic="orders", set=config))[0] == expected
            topics = [{"name": "new", "config": config}]
            assert (await broker.call(f"{ADMIN}/CreateTopics", ALICE, topics=topics))[0] == expected

    play(
        script,
        allow(AclOperation.READ, GROUP, "g"),
        allow(AclOperation.ALTER_CONFIGS, TOPIC, "orders"),
        allow(AclOperation.READ, TOPIC, "orders"),
        allow(AclOperation.CREATE, TOPIC, "new"),
    )


def test_dead_letters_go_where_who_says_so_may_write() -> None:
    async def script(broker: JudgedBroker) -> None:
        async def send_letters_to(topic: str) -> set[int]:
            fields = {"group": "g", "set": {"queue.dead.letter.topic": topic}}
            return (await broker.call(f"{ADMIN}/AlterGroupConfig", ALICE, **fields))[0]

        assert await send_letters_to("orders") == set()
        assert await send_letters_to("secret") == {REFUSED}
        assert await send_letters_to("new") == {REFUSED}, "it would be made for her"
        assert await send_letters_to("new-of-hers") == set()

    play(
        script,
        allow(AclOperation.ALTER_CONFIGS, GROUP, "g"),
        allow(AclOperation.WRITE, TOPIC, "orders"),
        allow(AclOperation.WRITE, TOPIC, "new"),
        allow(AclOperation.WRITE, TOPIC, "new-of-hers"),
        allow(AclOperation.CREATE, TOPIC, "new-of-hers"),
    )


def test_a_batch_of_a_transaction_takes_the_right_to_its_id() -> None:
    batch = build_batch(
        [(1, b"key", b"value", ())], producer_id=7, producer_epoch=0, base_sequence=0, is_transactional=True
    )

    async def script(broker: JudgedBroker) -> None:
        fields = {"partitions": [{**BOTH[0], "batch": batch}], "timeout_ms": 1_000}
        refused = {TransactionalIdAuthorizationFailed.code}
        path = "/logcluster.v1.DataService/Produce"
        assert (await broker.call(path, ALICE, transactional_id="payments", **fields))[0] == refused
        assert not (await broker.call(path, ALICE, transactional_id="hers", **fields))[0] & refused

    play(
        script,
        allow(AclOperation.WRITE, TOPIC, "orders"),
        allow(AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID, "hers"),
    )


UUID = "01234567-89ab-cdef-0123-456789abcdef"


def test_a_transactional_id_is_judged_whole_and_a_token_also_by_its_name() -> None:
    expected = {
        "job": True,
        "job#1": False,
        f"job#{UUID}": True,
        f"job#{UUID.replace('0', 'f')}": False,  # denied by its whole name
        "own#1": True,
        "own": False,
        f"own#1#{UUID}": True,
        f"all#{UUID}": True,
        f"all#but#{UUID}": False,  # its name is denied
    }

    async def script(broker: JudgedBroker) -> None:
        for name, is_allowed in expected.items():
            identity = {"transactional_id": name}
            _, explained = await broker.call(
                "/logcluster.v1.RightsService/CheckAcl",
                ALICE,
                operation=rights_pb2.ACL_OPERATION_WRITE,
                resource_type=rights_pb2.ACL_RESOURCE_TYPE_TRANSACTIONAL_ID,
                resource_name=name,
            )
            assert explained.allowed == is_allowed, name
            for path, fields in {
                f"{TRANSACTIONS}/FindTransactionCoordinators": {"transactional_ids": [name]},
                f"{TRANSACTIONS}/InitTransactions": identity,
                f"{TRANSACTIONS}/EndTransaction": {"transaction": identity},
                f"{GROUPS}/CommitOffsets": {"group": "g", "transaction": identity},
                "/logcluster.v1.QueueService/SettleRecords": {"group": "g", "transaction": identity},
            }.items():
                found, _ = await broker.call(path, ALICE, **fields)
                assert (TransactionalIdAuthorizationFailed.code not in found) == is_allowed, (name, path)

    def rule(name: str, **changes: Any) -> AclRecord:
        return AclRecord(acl=allow(AclOperation.ALL, ResourceType.TRANSACTIONAL_ID, name).acl._replace(**changes))

    play(
        script,
        allow(AclOperation.READ, GROUP, "g"),
        rule("job"),
        rule("own#1"),
        rule("all#", pattern_type=PatternType.PREFIXED),
        rule("all#but", permission=Permission.DENY),
        rule(f"job#{UUID.replace('0', 'f')}", permission=Permission.DENY),
    )


def test_prepared_records_are_returned_only_to_callers_with_a_right_to_their_topics() -> None:
    batch = build_batch([(1, b"key", b"value", ())])

    async def script(broker: JudgedBroker) -> None:
        await broker.call(f"{TRANSACTIONS}/FindTransactionCoordinators", ROOT, transactional_ids=["job"])
        await asyncio.sleep(5)
        for digit, partition, refusal in (("a", BOTH[0], set()), ("b", BOTH[1], {REFUSED})):
            token = f"job#{UUID.replace('0', digit)}"
            records = {"batches": [{**partition, "batch": batch}]}
            assert not (await broker.call(f"{TRANSACTIONS}/PrepareTransaction", ROOT, token=token, records=records))[0]
            describe = f"{TRANSACTIONS}/DescribePreparedTransaction"
            assert not (await broker.call(describe, ALICE, token=token))[0]
            assert (await broker.call(describe, ALICE, token=token, with_records=True))[0] == refusal
            fields = {"transactional_id": token, "instance_id": "i", "prepared": True}
            assert (await broker.call(f"{TRANSACTIONS}/InitTransactions", ALICE, **fields))[0] == refusal

    play(
        script,
        allow(AclOperation.WRITE, TOPIC, "orders"),
        allow(AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID, "job"),
    )


def test_only_nodes_pass_requests_on() -> None:
    """Else whoever says that a request was judged elsewhere would not be judged at all."""

    async def script(broker: JudgedBroker) -> None:
        fields = {"topics": [{"name": "new", "partitions": 1}], "validate_only": True}
        for caller in (ALICE, ROOT):
            found, _ = await broker.call(f"{ADMIN}/CreateTopics", caller, is_passed_on=True, **fields)
            assert found == {ClusterAuthorizationFailed.code}
        node = user("__node", is_node=True)
        assert (await broker.call(f"{ADMIN}/CreateTopics", node, is_passed_on=True, **fields))[0] == set()

    play(script, allow(AclOperation.CREATE, ResourceType.CLUSTER, "*"))
