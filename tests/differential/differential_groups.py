"""Cases for committed offsets, and for groups of both protocols."""

from __future__ import annotations

from typing import Any

from differential_batches import batch, produce, some_records
from differential_session import Session

MEMBER_ID_REQUIRED = 79


def commit(
    session: Session, situation: str, group: str, topic: str, offset: int, part: Any = (), **fields: Any
) -> None:
    committed = {"partition_index": 0, "committed_offset": offset, "committed_metadata": "", **dict(part)}
    topics = [{**session.named(topic), "partitions": [committed]}]
    session.compare("OffsetCommit", situation, **{"group_id": group, "topics": topics, **fields})


def committed(session: Session, situation: str, group: str, topic: str | None, member: Any = (), **fields: Any) -> None:
    """Fetch the offsets of partitions 0 and 1, or all offsets."""
    topics = None if topic is None else [{**session.named(topic), "partition_indexes": [0, 1]}]
    by_name = None if topic is None else [{"name": topic, "partition_indexes": [0, 1]}]
    groups = [{"group_id": group, "topics": topics, **dict(member)}]
    fields = {"since": 2 if topic is None else 1, **fields}
    session.compare("OffsetFetch", situation, group_id=group, topics=by_name, groups=groups, **fields)


def _delete_offsets(session: Session, situation: str, group: str, topic: str, partition: int = 0) -> None:
    topics = [{"name": topic, "partitions": [{"partition_index": partition}]}]
    session.compare("OffsetDelete", situation, group_id=group, topics=topics)


def coordinators(session: Session) -> None:
    for situation, key, key_type in (
        ("group", session.new_name(), 0),
        ("transactional ID", session.new_name(), 1),
        ("empty group ID", "", 0),
        ("unknown key type", "k", 9),
    ):
        session.compare(
            "FindCoordinator", situation, key=key, coordinator_keys=[key], key_type=key_type, since=min(key_type, 1)
        )


def offsets(session: Session) -> None:
    topic, group, random = session.topic(2), session.new_name(), session.random
    committed(session, "unknown group", group, topic)
    committed(session, "all offsets of an unknown group", group, None)
    _delete_offsets(session, "unknown group", group, topic)
    commit(session, "generation of an unknown group", group, topic, 1, generation_id_or_member_epoch=3, member_id="m")
    for situation, offset, part in (
        ("valid offset", 0, {"committed_metadata": random.choice(("", "text", "é" * 100))}),
        ("offset beyond the end", random.randrange(2**62), {"committed_leader_epoch": random.choice((-1, 0, 5))}),
        ("negative offset", random.choice((-1, -2, -77)), {}),
        ("null metadata", 4, {"committed_metadata": None}),
        ("metadata too large", 5, {"committed_metadata": "x" * 4097}),
        ("unknown partition", 6, {"partition_index": random.choice((2, -1))}),
    ):
        commit(session, situation, group, topic, offset, part)
        committed(session, "after a commit", group, random.choice((topic, None)))
    commit(session, "member ID without a generation", group, topic, 7, member_id="standalone")
    committed(session, "member ID without an epoch", group, topic, {"member_id": "standalone"}, since=9)
    commit(session, "generation in an empty group", group, topic, 8, generation_id_or_member_epoch=3, member_id="m")
    commit(session, "unknown topic", group, session.new_name(), 1)
    commit(session, "no topics", group, topic, 1, topics=[])
    commit(session, "empty group ID", "", topic, 1)
    commit(session, "unusual group ID", f"{group} é/\t", topic, 1)
    committed(session, "unknown topic", group, session.new_name())
    session.compare("DescribeGroups", "group with only offsets", groups=[group])
    _delete_offsets(session, "unknown topic", group, session.new_name())
    _delete_offsets(session, "unknown partition", group, topic, 2)
    _delete_offsets(session, "partition without an offset", group, topic, 1)
    commit(session, "valid offset", group, topic, 9, {"partition_index": 1})
    _delete_offsets(session, "committed offset", group, topic)
    committed(session, "after a deletion", group, topic)
    session.compare("DeleteGroups", "group with only offsets", groups_names=[group])
    session.compare("DeleteGroups", "unknown group", groups_names=[group])
    session.compare("DescribeGroups", "unknown group", groups=[group])
    committed(session, "deleted group", group, topic)


def _join(session: Session, situation: str, group: str, topic: str, **fields: Any) -> Any:
    subscription = b"\0\0\0\0\0\1" + len(topic).to_bytes(2, "big") + topic.encode() + b"\0\0\0\0"
    fields = {
        "group_id": group,
        "session_timeout_ms": 120_000,
        "rebalance_timeout_ms": 120_000,
        "member_id": "",
        "protocol_type": "consumer",
        "protocols": [{"name": "range", "metadata": subscription}],
        **fields,
    }
    joined = session.compare("JoinGroup", situation, **fields)
    if joined.get("error_code") == MEMBER_ID_REQUIRED:
        joined = session.compare("JoinGroup", situation, **{**fields, "member_id": joined["member_id"]})
    return joined


def _leave(session: Session, situation: str, group: str, member_id: str, instance: Any = None, **fields: Any) -> None:
    members = [{"member_id": member_id, "group_instance_id": instance}]
    session.compare("LeaveGroup", situation, group_id=group, member_id=member_id, members=members, **fields)


def classic_group(session: Session) -> None:
    topic, group = session.topic(2), session.new_name()
    for situation, fields in {
        "empty group ID": {"group_id": ""},
        "session timeout of 0": {"session_timeout_ms": 0},
        "session timeout of 40 minutes": {"session_timeout_ms": 2_400_000, "until": 3},
        "no protocols": {"protocols": []},
        "empty protocol type": {"protocol_type": ""},
        "member of an unknown group": {"member_id": "stranger"},
    }.items():
        _join(session, situation, session.new_name(), topic, **fields)
    stranger = {"group_id": group, "member_id": "stranger", "generation_id": 1}
    session.compare("Heartbeat", "unknown group", **stranger)
    session.compare("SyncGroup", "unknown group", **stranger)
    _leave(session, "unknown group", group, "stranger")
    joined = _join(session, "first member", group, topic)
    member_id, generation = joined["member_id"], joined["generation_id"]
    member = {"group_id": group, "member_id": member_id, "generation_id": generation}
    committer = {"member_id": member_id, "generation_id_or_member_epoch": generation}
    session.compare("DescribeGroups", "before the assignment", groups=[group])
    session.compare("Heartbeat", "before the assignment", **member)
    commit(session, "before the assignment", group, topic, 1, **committer)
    session.compare("SyncGroup", "another protocol", **member, protocol_type="consumer", protocol_name="x", since=5)
    assignments = [{"member_id": member_id, "assignment": session.random.randbytes(12)}]
    protocol = {"protocol_type": "consumer", "protocol_name": "range"}
    for api, more in (("SyncGroup", {"assignments": assignments, **protocol}), ("Heartbeat", {})):
        session.compare(api, "unknown member", **stranger, **more)
        session.compare(api, "wrong generation", **{**member, "generation_id": generation + 1}, **more)
        session.compare(api, "current member", **member, **more)
    session.compare("DescribeGroups", "stable group", groups=[group], include_authorized_operations=True)
    session.compare("ConsumerGroupDescribe", "classic group", group_ids=[group])
    _join(session, "unknown member", group, topic, member_id="stranger")
    _join(session, "another protocol type", group, topic, protocol_type="connect")
    _join(session, "no common protocol", group, topic, protocols=[{"name": "x", "metadata": b""}])
    commit(session, "current member", group, topic, 2, **committer)
    commit(session, "wrong generation", group, topic, 3, member_id=member_id, generation_id_or_member_epoch=9)
    commit(session, "member without a generation", group, topic, 4, member_id=member_id)
    commit(session, "unknown member", group, topic, 5, **{**committer, "member_id": "stranger"})
    commit(session, "no member, in a group with members", group, topic, 6)
    committed(session, "group with members", group, topic)
    _delete_offsets(session, "subscribed topic", group, topic)
    session.compare("DeleteGroups", "group with members", groups_names=[group])
    _leave(session, "unknown member", group, "stranger")
    _leave(session, "current member", group, member_id)
    session.compare("Heartbeat", "after leaving", **member)
    session.compare("DescribeGroups", "empty group", groups=[group])
    session.compare("DeleteGroups", "empty group", groups_names=[group])


def static_members(session: Session) -> None:
    topic, group = session.topic(), session.new_name()
    static = {"group_instance_id": "instance", "since": 5}
    first = _join(session, "static member", group, topic, **static)
    old = {"group_id": group, "member_id": first["member_id"], "generation_id": first["generation_id"]}
    assignments = [{"member_id": first["member_id"], "assignment": b"assigned"}]
    session.call("SyncGroup", 3, **old, group_instance_id="instance", assignments=assignments)
    second = _join(session, "static member that returns", group, topic, **static)
    new = {**old, "member_id": second["member_id"], "generation_id": second["generation_id"]}
    for api in ("SyncGroup", "Heartbeat"):
        session.compare(api, "static member that returned", **new, group_instance_id="instance", since=3, until=4)
        session.compare(api, "fenced static member", **old, group_instance_id="instance", since=3, until=4)
    fenced = {"member_id": old["member_id"], "generation_id_or_member_epoch": old["generation_id"]}
    commit(session, "fenced static member", group, topic, 1, **fenced, group_instance_id="instance", since=7)
    _leave(session, "fenced static member", group, old["member_id"], "instance", since=3)
    _leave(session, "by instance ID", group, "", "instance", since=3)


def consumer_group(session: Session) -> None:
    topic, group = session.topic(2), session.new_name()
    joining = {
        "member_epoch": 0,
        "rebalance_timeout_ms": 60_000,
        "subscribed_topic_names": [topic],
        "topic_partitions": [],
    }

    def beat(situation: str, **fields: Any) -> Any:
        fields = {"group_id": group, "member_id": "member", "ignore": "heartbeat_interval_ms", **fields}
        return session.compare("ConsumerGroupHeartbeat", situation, **fields)

    for situation, fields in {
        "empty group ID": {"group_id": ""},
        "empty member ID": {"member_id": "", "since": 1},
        "join without a subscription": {"subscribed_topic_names": None},
        "join without a rebalance timeout": {"rebalance_timeout_ms": -1},
        "unknown assignor": {"server_assignor": "missing"},
        "invalid regular expression": {"subscribed_topic_regex": "(", "since": 1},
        "member of an unknown group": {"member_epoch": 3},
        "epoch below -2": {"member_epoch": -3},
    }.items():
        beat(situation, **{**joining, "group_id": session.new_name(), "member_id": "other", **fields})
    session.compare("ConsumerGroupDescribe", "unknown group", group_ids=[group])
    # Epochs are opaque to clients, and Kafka computes assignments in the background: wait for a stable member.
    member = {"group_id": group, "member_id": "member"}
    state = session.call("ConsumerGroupHeartbeat", 1, **member, **joining)
    owned = [{"topic_id": session.named(topic)["topic_id"], "partitions": [0, 1]}]

    def next_state() -> Any:
        if not (state["assignment"] or {}).get("topic_partitions"):
            state.update(session.call("ConsumerGroupHeartbeat", 1, **member, member_epoch=state["member_epoch"]))
        return (state["assignment"] or {}).get("topic_partitions")

    session.wait(next_state, bool)
    epoch = state["member_epoch"]
    beat("current member", member_epoch=epoch, topic_partitions=owned, ignore="heartbeat_interval_ms member_epoch")
    session.compare(
        "ConsumerGroupDescribe", "stable group", group_ids=[group], ignore="member_epoch group_epoch assignment_epoch"
    )
    session.compare("DescribeGroups", "consumer protocol group", groups=[group], until=5)
    committer = {"member_id": "member", "generation_id_or_member_epoch": epoch}
    commit(session, "consumer protocol member", group, topic, 1, **committer, since=9)
    commit(
        session, "future member epoch", group, topic, 2, member_id="member", generation_id_or_member_epoch=99, since=9
    )
    commit(session, "no member, in a consumer protocol group", group, topic, 3)
    committed(
        session, "consumer protocol member", group, topic, {"member_id": "member", "member_epoch": epoch}, since=9
    )
    committed(session, "future member epoch", group, topic, {"member_id": "member", "member_epoch": 99}, since=9)
    committed(session, "unknown member", group, topic, {"member_id": "stranger", "member_epoch": 1}, since=9)
    commit(session, "consumer protocol member before version 9", group, topic, 4, **committer, until=8)
    commit(session, "partition that the member does not own", group, session.topic(), 5, **committer, since=9)
    _delete_offsets(session, "subscribed topic", group, topic)
    beat("unknown member", member_id="stranger", member_epoch=epoch)
    beat("future member epoch", member_epoch=99)
    beat("leave", member_epoch=-1)


def share_offsets(session: Session) -> None:
    topic, other, group = session.topic(2), session.topic(), session.new_name()
    produce(session, "valid batch", topic, batch(some_records(session, 6)))

    def alter(situation: str, name: str, offset: int, partition: int = 0) -> None:
        topics = [{"topic_name": name, "partitions": [{"partition_index": partition, "start_offset": offset}]}]
        session.compare("AlterShareGroupOffsets", situation, group_id=group, topics=topics)

    def delete(situation: str, name: str) -> None:
        session.compare("DeleteShareGroupOffsets", situation, group_id=group, topics=[{"topic_name": name}])

    def describe(situation: str) -> None:
        groups = [{"group_id": group, "topics": [{"topic_name": topic, "partitions": [0]}]}]
        session.compare("DescribeShareGroupOffsets", situation, groups=groups)

    delete("unknown group", topic)
    for situation in ("new group", "existing group"):
        alter(situation, topic, session.random.randint(0, 6))
        describe("after a reset")
    alter("unknown topic", session.new_name(), 0)
    alter("unknown partition", topic, 0, 2)
    alter("offset beyond the end", topic, 99)
    describe("after a reset beyond the end")
    delete("unknown topic", session.new_name())
    delete("topic without offsets", other)
    delete("topic with offsets", topic)


CASES = (coordinators, offsets, classic_group, static_members, consumer_group, share_offsets)
