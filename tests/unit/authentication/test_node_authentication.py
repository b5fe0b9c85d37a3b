"""When a node has its connections looked at again."""

from support.authentication.authentication_world import World, user

from logcluster.config import load
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.node.authentication import NodeAuthentication
from logcluster.runtime.entropy import SystemEntropy


async def test_connections_are_asked_again_for_the_first_user_and_not_for_each_change():
    world = World()
    node = NodeAuthentication(
        load(None, ["cluster.id=test", "node.id=0", "quorum.voters=['0@127.0.0.1:7071']", "data.dir=."]),
        rights=lambda: world.rights,
        clock=world.clock,
        disk=world.worker,
        entropy=SystemEntropy(),
        node_secrets=(),
    )
    asked = []
    node.on_first_user(lambda: asked.append(world.rights.is_open))
    for rights in (RightsImage(), RightsImage(), world.rights):
        world.rights = rights
        node.authenticator.look()
    for users in ([user("alice", "secret")], [user("alice", "secret"), user("bob", "secret")], []):
        world.set_users(*users)
        node.authenticator.look()
    assert asked == [True, False, True]
