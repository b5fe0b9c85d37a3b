"""Which clusters of an older release need an upgrade step for their anonymous clients."""

import pytest

from logcluster.model.errors import InvalidConfig
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.node.anonymous_upgrade import Rules, check_rules

FOR_ALL = Acl.allow("User:*", AclOperation.READ, ResourceType.TOPIC, "news")
BY_NAME = FOR_ALL._replace(principal="User:anonymous")
HARMLESS = [FOR_ALL._replace(principal="User:ann"), Acl.deny("User:*", AclOperation.ALL, ResourceType.TOPIC, "pay")]


@pytest.mark.parametrize("rules", [None, Rules(False, []), Rules(True, [FOR_ALL]), Rules(True, [BY_NAME])])
def test_a_node_does_not_close_while_it_may_have_anonymous_clients(rules):
    with pytest.raises(InvalidConfig, match=r"without security\.open"):
        check_rules(rules, is_closed=True)


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_cluster_that_admitted_only_users_needs_no_step(is_closed):
    check_rules(Rules(True, HARMLESS), is_closed=is_closed)


def test_an_open_node_needs_each_acl_of_all_users_by_name():
    acls = [FOR_ALL, BY_NAME, FOR_ALL._replace(resource_name="prices")]
    with pytest.raises(InvalidConfig, match="`allow User:anonymous read on topic prices`"):
        check_rules(Rules(True, acls), is_closed=False)
    for rules in (Rules(True, acls[:2]), Rules(False, acls), None):
        check_rules(rules, is_closed=False)
