"""Cloud queues in backups."""

from dataclasses import replace
from functools import partial

import pytest
from support.sim.backups import folder
from support.sim.cloud_queues import CloudCluster

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.backup.archive import Archive
from logcluster.apps.backup.selection import choose_backup
from logcluster.apps.backup.state import sections
from logcluster.broker.backup import cloud_queues
from logcluster.client.admin.calls import AdminCalls
from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.core.coordinators.queues.records import StateRecord
from logcluster.model import errors
from logcluster.model.cloud.queues import CloudAttributes, Redrive, RedrivePermission
from logcluster.wire.cloud_queues import definition_to_proto
from logcluster.wire.gen.logcluster.v1.backup_state_pb2 import ImportCloudQueueRequest
from logcluster.wire.queue_records import QueueRecordCodec


def with_client(script):
    async def scenario(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await script(cluster, client)

    CloudCluster(brokers=1).run(scenario)


async def definitions_of(cluster):
    return [replace(queue, topic_id=b"") for queue in await cluster.ask("queues")]


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """A backup, the definitions in it, and the receipt of a hidden message."""
    path, found = tmp_path_factory.mktemp("cloud"), []

    async def source(cluster, client):
        await cluster.create("z-dead")
        await cluster.create("jobs", redrive=Redrive("z-dead", 1), retention_s=7_200, tags={"team": "shop"})
        await cluster.alter("z-dead", redrive_permission=RedrivePermission("denyAll"))
        await cluster.create("orders.fifo", is_content_deduplicated=True)
        await cluster.send("orders.fifo", range(3), groups=1)
        await cluster.receive("orders.fifo", count_max=1, hidden_s=100)
        await cluster.send("jobs", [0])
        await cluster.fail("jobs")
        await cluster.send("jobs", [1])
        assert await cluster.drain("jobs") == [1]
        await cluster.send("jobs", [2, 3])
        await cluster.send("jobs", [4], delay_s=100)
        (hidden,) = await cluster.receive("jobs", count_max=1, hidden_s=100)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(cloud_queues, "PAGE_QUEUES_MAX", 2)
            assert (await create_backup(client, folder(path))).counts["sqs_queues"] == 3
        found.extend([path, await definitions_of(cluster), hidden.receipt_handle])

    with_client(source)
    return found


def test_cloud_queues_are_restored_with_their_hidden_and_delayed_messages(saved):
    path, definitions, receipt = saved

    async def target(cluster, client):
        result = await restore_backup(client, folder(path))
        assert (result.counts["sqs_queues"], result.warnings) == (3, ())
        assert await definitions_of(cluster) == definitions
        assert (await cluster.counts("jobs"), await cluster.drain("jobs")) == ((1, 1, 1), [3])
        assert await cluster.drain("orders.fifo") == []
        assert await cluster.messages("delete", "jobs", [receipt], late="always") == ["invalid"]
        await cluster.world.sleep_ms(101_000)
        assert await cluster.drain("jobs") == [4]
        await cluster.fail("jobs")
        assert await cluster.drain("z-dead") == [0, 2]
        assert await cluster.drain("orders.fifo") == [0, 1, 2]

    with_client(target)


def test_a_backup_has_no_key_that_signs_receipts(saved):
    async def read(cluster, client):
        archive = Archive(folder(saved[0]))
        manifest = await choose_backup(archive, backup_id=None, topics=None, until_ms=None)
        records = sections.read_records(partial(archive.section, manifest), sections.QUEUES, QueueRecordCodec())
        progresses = [record.value.progress async for record in records if isinstance(record, StateRecord)]
        assert sum(bool(progress.leases) for progress in progresses) == 2
        assert not any(progress.lease_key for progress in progresses)

    with_client(read)


def test_a_single_cloud_queue_brings_its_dead_letter_queue_and_a_renamed_one_is_a_topic(saved):
    async def target(cluster, client):
        result = await restore_backup(
            client, folder(saved[0]), topics={"sqs.jobs": "sqs.jobs", "sqs.orders.fifo": "copy"}
        )
        renamed, joined = result.warnings
        assert renamed == "topic 'copy' has another name, so it is not an SQS queue" and "'sqs.orders.fifo'" in joined
        assert [queue.name for queue in await cluster.ask("queues")] == ["jobs", "z-dead"]
        assert (await client.admin.describe_config("copy"))["queue.group"].is_default
        assert (await cluster.drain("jobs"), await cluster.drain("z-dead")) == ([3], [0])

        new = definition_to_proto(CloudEntry(name="new", attributes=CloudAttributes()))
        with pytest.raises(errors.InvalidRequest, match="not being restored"):
            await AdminCalls(client._open()).ask(
                lambda stubs: stubs.backup_state.ImportCloudQueue, ImportCloudQueueRequest(queue=new)
            )

    with_client(target)


def test_an_empty_queue_with_other_attributes_is_replaced(saved):
    path, definitions, _ = saved

    async def target(cluster, client):
        await cluster.create("jobs")
        await restore_backup(client, folder(path))
        await cluster.world.sleep_ms(3_000)
        assert await definitions_of(cluster) == definitions
        assert cluster.settings("jobs")["queue.dead.letter.topic"] == "sqs.z-dead"
        assert await cluster.drain("jobs") == [3]

    with_client(target)
