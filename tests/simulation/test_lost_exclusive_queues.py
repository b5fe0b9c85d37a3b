"""A message for the exclusive queue of an unreachable broker is confirmed only if it is stored or the queue is gone."""

from support.sim.firewall import reject_peers
from support.sim.relays import Relays


def play(script):
    async def prepare(relays):
        queue = await relays.declare("mine", owner_id=2)
        await relays.store(0, queue, [1])
        await script(relays, queue)

    Relays(brokers=3).run(prepare)


def test_a_short_rejection_by_a_firewall_leaves_no_gap():
    async def script(relays, queue):
        _, inbox = await relays.consume(2, queue)
        await reject_peers(relays.world, 2)
        confirmations = relays.publish(0, queue, [2])
        await relays.world.sleep_ms(1_000)
        relays.world.heal_all()
        assert await relays.outcomes(confirmations) == [None]
        await relays.store(0, queue, [3])
        await relays.wait(lambda: 3 in inbox.numbers)
        assert inbox.numbers == [1, 2, 3]

    play(script)


def test_a_queue_that_misses_a_message_is_deleted_and_its_consumer_is_told():
    async def script(relays, queue):
        _, inbox = await relays.consume(2, queue)
        await reject_peers(relays.world, 2)
        began_ms = relays.world.now_ms
        await relays.store(0, queue, [2])
        assert relays.world.now_ms - began_ms < 7_000
        relays.world.heal_all()
        await relays.wait(lambda: inbox.errors)

    play(script)
