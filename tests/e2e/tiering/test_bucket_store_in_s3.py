"""The object store in a bucket, against SeaweedFS."""

import asyncio

import pytest
from support.object_stores import check_store_contract
from support.s3 import needs_weed

from chaos.object_store import request
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.objects.bucket_writer import PARTS_IN_FLIGHT
from logcluster.objects.opening import open_object_store
from logcluster.objects.uplink import PART_BYTES

pytestmark = [needs_weed, pytest.mark.long, pytest.mark.timeout(180)]


class Endless:
    """The parts of an object that never ends."""

    size_bytes = 0

    def __aiter__(self):
        return self

    async def __anext__(self):
        self.size_bytes += 1 << 20
        return bytes(1 << 20)


def unfinished_upload_count(proxy):
    return request(proxy.upstream, "GET", "/tiered?uploads")[2].count(b"<UploadId>")


async def test_a_bucket_is_an_object_store(proxy):
    store = open_object_store("s3://tiered/a prefix/contract", endpoint=proxy.endpoint)
    await check_store_contract(store)
    await store.close()
    assert sum(line.endswith("?uploads=") for line in proxy.requests) == 2, "only large objects are sent in parts"
    assert unfinished_upload_count(proxy) == 0


async def test_a_stalled_upload_holds_few_parts_and_is_aborted_when_cancelled(proxy):
    store, parts = open_object_store("s3://tiered/cancelled", endpoint=proxy.endpoint), Endless()
    proxy.fail("slow", only="partNumber")
    writing = asyncio.create_task(store.put("x", parts))
    while proxy.failed_count < PARTS_IN_FLIGHT:
        await asyncio.sleep(0.05)
    assert unfinished_upload_count(proxy) == 1
    assert parts.size_bytes <= (PARTS_IN_FLIGHT + 1) * PART_BYTES

    writing.cancel()
    await asyncio.wait([writing])
    proxy.heal()
    while unfinished_upload_count(proxy):
        await asyncio.sleep(0.05)
    assert await store.get("x") is None


async def test_an_upload_is_aborted_when_a_part_is_refused(proxy):
    proxy.fail((503, "SlowDown"), only="partNumber=2")
    with pytest.raises(RemoteStorageUnavailable, match="503 SlowDown"):
        await open_object_store("s3://tiered/refused", endpoint=proxy.endpoint).put("x", Endless())
    assert unfinished_upload_count(proxy) == 0


async def test_a_read_that_gets_no_response_times_out(proxy):
    proxy.fail("slow")
    with pytest.raises(RemoteStorageUnavailable, match="no valid response"):
        await open_object_store("s3://tiered/slow", endpoint=proxy.endpoint).get("x")


async def test_a_missing_bucket_is_not_a_missing_object(proxy):
    with pytest.raises(RemoteStorageUnavailable, match="bucket 'absent' does not exist"):
        await open_object_store("s3://absent", endpoint=proxy.endpoint).get_range("x", 0, 1)
