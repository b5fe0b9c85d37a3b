"""The behaviour that every store of backups must have."""

from support.object_stores import listed


async def check_backup_store_contract(store):
    assert await store.get("data/a/1", size_bytes_max=9) is None
    assert await listed(store.files("data")) == []

    for name, data in (("data/a/1", b"old"), ("data/a/1", b"abcdef"), ("data/ab/empty", b""), ("other/1", b"x")):
        await store.put(name, data)
    await store.sync()
    assert await listed(store.files("data")) == [("data/a/1", 6), ("data/ab/empty", 0)]
    assert await listed(store.files("data/a")) == [("data/a/1", 6)]
    read = [await store.get("data/a/1", size_bytes_max=size) for size in (2, 6, 2**30)]
    assert read == [b"abc", b"abcdef", b"abcdef"]
    assert {type(data) for data in read} == {bytes}
    assert await store.get("data/ab/empty", size_bytes_max=0) == b""

    for name in ("data/a/1", "data/a/1", "data/ab/empty"):
        await store.delete(name)
    await store.sync()
    assert await listed(store.files("data")) == []
    assert await listed(store.files("other")) == [("other/1", 1)]
