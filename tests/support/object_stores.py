"""The behaviour that every `ObjectStore` must have."""

import os

import pytest


async def parts_of(*parts):
    """The parts of an object. An exception among them is raised."""
    for part in parts:
        if isinstance(part, BaseException):
            raise part
        yield part


async def listed(names):
    return sorted([name async for name in names])


async def check_store_contract(store):
    large = [os.urandom(1 << 20) for _ in range(12)]
    assert (await store.get("c=/a/0/x"), await store.get_range("c=/a/0/x", 0, 1)) == (None, None)
    assert await listed(store.names("c=")) == await listed(store.folders("c=")) == []

    await store.put("c=/a/0/x", parts_of(b"abc", b"", b"def"))
    await store.put("c=/ab/0/large", parts_of(*large))
    for parts in ([b"a"], large):
        failure = OSError("the local disk failed")
        with pytest.raises(OSError, match="local disk") as caught:
            await store.put("c=/a/0/broken", parts_of(*parts, failure))
        assert caught.value is failure
        assert await store.get("c=/a/0/broken") is None

    assert await store.get("c=/a/0/x") == b"abcdef"
    assert await store.get("c=/ab/0/large") == b"".join(large)
    ranges = [(1, 2), (4, 100), (6, 1), (100, 1), (2, 0)]
    assert [bytes(await store.get_range("c=/a/0/x", *one)) for one in ranges] == [b"bc", b"ef", b"", b"", b""]
    await store.delete(["c=/a/0/broken"])
    assert await listed(store.names("c=/a")) == ["c=/a/0/x"]
    assert await listed(store.folders("c=")) == ["a", "ab"]

    await store.delete([])
    await store.delete(["c=/a/0/x", "c=/absent/0/x", "c=/ab/0/large"])
    assert await listed(store.names("c=")) == []
