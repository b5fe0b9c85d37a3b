"""A node that requires authentication lets anonymous callers do nothing else, whatever the metadata say."""

import pytest

from logcluster.broker.requests.access import Access, Operation
from logcluster.config import load
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.wording import rules_for_everybody
from logcluster.model.caller import ANONYMOUS, THIS_NODE, Caller
from logcluster.model.errors import InvalidConfig, LogClusterError
from logcluster.model.rights import Acl, AclOperation, ResourceType, User

STRANGER, ANN = Caller(ANONYMOUS, "lane", "::1", ""), Caller("ann", "lane", "::1", "")
RULES = [*rules_for_everybody(), Acl.allow(f"User:{ANONYMOUS}", AclOperation.ALL, ResourceType.CLUSTER)]
WITH_RULES = RightsImage(users={"root": User(name="root", is_super=True)}, acls=dict.fromkeys(RULES))


def access_with(rights):
    return Access(rights=lambda: rights, demands_proof_of_nodes=True, requires_authentication=True)


@pytest.mark.parametrize("rights", [None, RightsImage(), WITH_RULES], ids=["starting", "no users", "rules"])
def test_an_anonymous_caller_may_only_authenticate(rights):
    access = access_with(rights)
    for operation in Operation:
        access.check(THIS_NODE, operation, "orders")
        if operation is Operation.AUTHENTICATE:
            access.check(STRANGER, operation)
        else:
            with pytest.raises(LogClusterError, match=r"requires authentication|only cluster nodes|has not loaded"):
                access.check(STRANGER, operation, "orders")


@pytest.mark.parametrize("rights", [RightsImage(), WITH_RULES], ids=["no users", "rules"])
def test_only_authenticated_callers_have_the_rights_of_everybody(rights):
    access = access_with(rights)
    access.check(ANN, Operation.WRITE_TOPIC, "orders")
    assert not access.sees_all(STRANGER)
    assert not access.allowed_operations(STRANGER, ResourceType.TOPIC, "orders")


def test_the_setting_needs_nodes_that_authenticate():
    settings = ["cluster.id=c", "node.id=0", "data.dir=/data", 'quorum.voters=["0@127.0.0.1:7071"]']
    settings.append("security.require_authentication=true")
    assert load(None, [*settings, "security.secret_file=/secret"]).security.require_authentication
    with pytest.raises(InvalidConfig, match=r"requires security\.secret_file or tls\.node_subjects") as caught:
        load(None, settings)
    assert "accept_unproven_nodes" not in caught.value.hint
