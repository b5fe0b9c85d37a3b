"""Handlers may have to know when a client's connection ends."""

from __future__ import annotations

import asyncio

from support.kafka.kafka_wire import Wire

from logcluster.protocols.kafka.requests import Answer, Api, Request, Served

API = Api(key=76, name="Stay", version_min=0, version_max=0, flexible_from=1)


async def test_who_stays_with_a_connection_hears_of_its_end() -> None:
    ended = asyncio.Event()

    async def stay(request: Request) -> Answer:
        assert request.presence is not None
        request.presence.on_end += (ended.set,)
        return (b"here",)

    listener = Wire([Served(API, stay)]).listener
    port = await listener.start("127.0.0.1", 0)
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(bytes.fromhex("0000000a 004c 0000 00000007 ffff"))
        assert await reader.readexactly(12) == bytes.fromhex("00000008 00000007") + b"here"
        assert not ended.is_set()
        writer.close()
        async with asyncio.timeout(30):
            await ended.wait()
    finally:
        await listener.stop(0)
