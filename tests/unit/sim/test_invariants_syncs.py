"""Every kind of sync is reported on a serving node's event loop, and none on its disk threads."""

import pytest
from invariants_support import Scene, found

from logcluster.storage.kv_store import Batch

SYNCS = {
    "file": lambda context, _: context.filesystem.open("/data/identity.json").sync(),
    "directory": lambda context, _: context.filesystem.sync_dir("/data"),
    "store write": lambda _, store: store.write(Batch(), sync=True),
    "store open": lambda context, _: context.open_store("/data/another"),
    "store close": lambda _, store: store.close(),
}


@pytest.mark.parametrize("kind", SYNCS)
def test_a_sync_is_reported_only_on_the_event_loop(kind: str) -> None:
    async def act(scene: Scene) -> None:
        machine = scene.leader
        context = scene.node(machine).context
        store = context.open_store("/data/other")
        machine.process.call(lambda: store.write(Batch(), sync=False))
        await machine.process.spawn(context.disk.run(lambda: SYNCS[kind](context, store)), name="thread")
        assert not scene.invariants.findings
        machine.process.call(SYNCS[kind], context, store)

    assert found(act) == ["sync-on-event-loop"]
