"""One user's topic and group settings stop at a share, and leave room for another user."""

import pytest
from support.sim.teams import ANN, with_teams

from logcluster.apps.backup.state.export import is_exported
from logcluster.core.controller import groups, user_shares
from logcluster.core.controller.requests import AlterGroupConfig
from logcluster.core.metadata.group_config import OWNER_KEY
from logcluster.core.metadata.records import GroupConfigRecord
from logcluster.core.metadata.throttled_replicas import LEADER_REPLICAS_KEY
from logcluster.model.errors import LimitExceeded
from logcluster.model.rights import CLUSTER_NAME, Acl, AclOperation, ResourceType

PAUSED = {"queue.paused": "true"}
ERRORS = {"queue.retry.errors": ",".join(f"Error{number}=reject" for number in range(100))}


@pytest.fixture(autouse=True)
def small_shares(monkeypatch):
    for module in (groups, user_shares):
        monkeypatch.setattr(module, "SETTINGS_BYTES_MAX", 1_200)


def replicas(size):
    return {LEADER_REPLICAS_KEY: "0:0," * (size // 4)}


async def refused(teams, limit, call):
    def count():
        return sum(one.node.context.pools.refusals[limit] for one in teams.nodes.values())

    before = count()
    with pytest.raises(LimitExceeded):
        await call
    assert count() == before + 1


@with_teams()
async def test_topic_settings(teams):
    ann, root = teams.ann.admin, teams.root.admin
    await ann.create_topic("a", config=replicas(2_000))
    await refused(teams, "topic_settings", ann.create_topic("b", config=replicas(2_000)))
    await refused(teams, "topic_settings", ann.alter_topic("a", replicas(3_000)))
    await teams.bob.admin.create_topic("c", config=replicas(2_000))
    await root.create_topic("unowned")
    await refused(teams, "topic_settings", ann.alter_topic("unowned", replicas(3_000)))
    await root.alter_topic("a", replicas(9_000))
    await ann.alter_topic("a", replicas(8_000))
    await ann.create_topic("b", config={"retention.ms": "10000"})
    await ann.alter_topic("a", unset=[LEADER_REPLICAS_KEY])
    await ann.alter_topic("b", replicas(2_000))


@with_teams(brokers=3, **{"quorum.snapshot_interval_entries": 10})
async def test_group_settings(teams):
    ann, root = teams.ann.admin, teams.root.admin
    for group in "ab":
        await ann.alter_group_config(group, PAUSED)
    await ann.alter_group_config("a", {"queue.retry.jitter": "0"}, unset=[OWNER_KEY])
    await ann.alter_group_config("b", unset=[OWNER_KEY])
    await ann.alter_group_config("b", {OWNER_KEY: "bob"})
    for number in range(10):
        await root.alter_group_config(f"unowned{number}", PAUSED)
    for node in teams.nodes.values():
        node.crash()
    await teams.world.sleep_ms(100)
    for node in teams.nodes.values():
        node.start()
    await teams.world.sleep_ms(6_000)
    for via, node in teams.nodes.items():
        change = node.node.context.admin.change(ANN, AlterGroupConfig(group="c", set_values=PAUSED))
        await refused(teams, "group_settings", teams.on(via, change))
    await teams.bob.admin.alter_group_config("bobs", PAUSED)
    for group in ("a", "bobs", "unowned0"):
        await refused(teams, "group_settings", ann.alter_group_config(group, ERRORS))
    await root.alter_group_config("b", ERRORS)
    await ann.alter_group_config("a", {"queue.paused": "false"})
    await ann.alter_group_config("b", unset=[*PAUSED, *ERRORS])
    await ann.alter_group_config("c", PAUSED)
    admin = teams.nodes[0].node.context.admin
    assert "b" not in admin._loader.image.group_configs
    assert OWNER_KEY not in repr(admin.group_config(ANN, "a"))
    assert not is_exported(GroupConfigRecord(group="a", key=OWNER_KEY, value="ann"))


@with_teams()
async def test_a_user_who_may_restore_backups_has_no_share(teams):
    await teams.root.admin.create_acls([Acl.allow("User:ann", AclOperation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)])
    await teams.ann.admin.create_topic("a", config=replicas(9_000))
    await teams.ann.admin.alter_group_config("a", ERRORS)
