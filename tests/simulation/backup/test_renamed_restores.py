"""A topic that is restored under a new name, beside the groups that use the original."""

from support.sim.backups import folder, play, send

from logcluster.apps.backup import create_backup, restore_backup


def test_the_groups_that_gain_a_renamed_topic_are_named_with_a_remedy(tmp_path):
    async def script(_world, client):
        await client.admin.create_topic("a", partitions=1)
        await send(client, "a", [b"1", b"2"])
        await client.admin.groups.reset("readers", topics=["a"], to=1)
        async with client.queue("a", group="workers") as queue:
            await (await anext(aiter(queue))).ack()
            await create_backup(client, folder(tmp_path))
            offsets, queues = (await restore_backup(client, folder(tmp_path), topics={"a": "b"})).warnings
            assert "'readers'" in offsets and "delete_offsets" in offsets
            assert "'workers'" in queues and "`logcluster queue delete GROUP --topic b`" in queues

            await client.admin.queues.delete("workers", "b")  # the workers of the original need not stop
            assert {one.topic for one in (await client.admin.queues.describe("workers")).partitions} == {"a"}
        await client.admin.groups.delete_offsets("readers", [("b", 0)])
        await client.admin.delete_topic("a")
        assert (await restore_backup(client, folder(tmp_path), topics=["a"])).warnings == ()

    play(script)
