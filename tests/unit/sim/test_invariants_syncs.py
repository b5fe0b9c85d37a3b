"""Every kind of sync is reported on a serving node's event loop, and none on its disk threads."""

import pytest
from invariants_support import Scene, found

from logcluster.storage.kv_store import Batch

SYNCS = {
    "file": lambda context: context.filesystem.open("/data/identity.json").sync(),
    "directory": lambda context: context.filesystem.sync_dir("/data"),
    "store": lambda context: context.open_store("/data/other").write(Batch(), sync=True),
}


@pytest.mark.parametrize("kind", SYNCS)
def test_a_sync_is_reported_only_on_the_event_loop(kind: str) -> None:
    async def act(scene: Scene) -> None:
        machine = scene.leader
        context = scene.node(machine).context
        await machine.process.spawn(context.disk.run(lambda: SYNCS[kind](context)), name="thread")
        machine.process.call(lambda: context.open_store("/data/other").write(Batch(), sync=False))
        assert not scene.invariants.findings
        machine.process.call(SYNCS[kind], context)

    assert found(act) == ["sync-on-event-loop"]
