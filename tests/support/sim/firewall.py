"""A firewall that makes a running node look like one whose process has exited."""


async def reject_peers(world, node_id):
    """Refuse all connections between a node and the others, and wait until they have fenced it."""
    victim = world.nodes[node_id]
    others = [machine for machine in world.nodes.values() if machine is not victim]
    for other in others:
        world.network.reject(other.name, victim.name)
        world.network.reject(victim.name, other.name)
    await world.wait(
        lambda: all(other.node.context.image().brokers[node_id].is_fenced for other in others),
        timeout_ms=10_000,
        what="fencing",
    )
