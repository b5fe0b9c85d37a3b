"""Altering and deleting the offsets of share groups: rights, and groups that are in use."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from kafka_messages import ask

from logcluster.broker.queues.all_queues import GroupTopics
from logcluster.broker.requests.access import Access
from logcluster.model.errors import GroupAuthorizationFailed, TopicAuthorizationFailed
from logcluster.protocols.kafka.share.offset_requests import ShareOffsetAdmin
from logcluster.protocols.kafka.share.offsets import (
    ALTER_SHARE_GROUP_OFFSETS,
    DELETE_SHARE_GROUP_OFFSETS,
    ShareOffsetRequests,
)


class NoSecrets(Access):
    def may(self, caller, operation, name=""):
        return not name.startswith("secret")

    def check(self, caller, operation, name=""):
        if not self.may(caller, operation, name):
            raise GroupAuthorizationFailed if name == "secret-group" else TopicAuthorizationFailed


class World:
    """Stands for the members and the queues of a group `g` on the topics `jobs` and `secret`."""

    def __init__(self, *, has_members=False, has_workers=False):
        self.changes = []
        self._group = GroupTopics({"jobs", "secret"}, has_workers)
        members = SimpleNamespace(members=lambda _group: ["member"] * has_members)
        image = SimpleNamespace(topic_ids={"jobs": b"J" * 16, "secret": b"S" * 16})
        self._served = ShareOffsetRequests(
            ShareOffsetAdmin(members, self, image=lambda: image, access=NoSecrets())
        ).served()

    async def find(self, group, **_options):
        return self._group if group == "g" else None

    async def reset(self, _group, offsets, **_options):
        self.changes.append(offsets)
        return {}

    async def delete(self, _group, topics, **_options):
        self.changes.append(topics)

    async def ask_alter(self, *topics, group="g"):
        kind = ALTER_SHARE_GROUP_OFFSETS.request.AlterShareGroupOffsetsRequestTopic
        partitions = [kind.AlterShareGroupOffsetsRequestPartition(partition_index=0, start_offset=5)]
        asked = [kind(topic_name=topic, partitions=partitions) for topic in topics]
        return await ask(ALTER_SHARE_GROUP_OFFSETS, self._served, 0, group_id=group, topics=asked)

    async def ask_delete(self, *topics, group="g"):
        kind = DELETE_SHARE_GROUP_OFFSETS.request.DeleteShareGroupOffsetsRequestTopic
        asked = [kind(topic_name=topic) for topic in topics]
        return await ask(DELETE_SHARE_GROUP_OFFSETS, self._served, 0, group_id=group, topics=asked)


async def test_only_readable_topics_are_changed_or_identified():
    world = World()
    altered = (await world.ask_alter("jobs", "secret")).responses
    assert [(bool(one.topic_id), one.partitions[0].error_code) for one in altered] == [(True, 0), (False, 29)]
    deleted = (await world.ask_delete("jobs", "secret", "other")).responses
    assert [(bool(one.topic_id), one.error_code) for one in deleted] == [(True, 0), (False, 29), (False, 3)]
    assert world.changes == [{("jobs", 0): 5}, ["jobs"]]


@pytest.mark.parametrize("topics", [(), ("secret",)])
async def test_a_deletion_without_a_permitted_topic_deletes_nothing(topics):
    world = World()
    assert (await world.ask_delete(*topics)).error_code == 0
    assert world.changes == []


@pytest.mark.parametrize(
    ("group", "state", "code"),
    [("secret-group", {}, 30), ("g", {"has_members": True}, 68), ("g", {"has_workers": True}, 68)],
)
async def test_a_forbidden_or_active_group_is_not_changed(group, state, code):
    world = World(**state)
    assert (await world.ask_alter("jobs", group=group)).error_code == code
    assert (await world.ask_delete("jobs", group=group)).error_code == code
    assert world.changes == []
