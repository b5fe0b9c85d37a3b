"""Clients that take more than their share: they are answered at once, told, and then left waiting (KIP-219)."""

from __future__ import annotations

import asyncio
from struct import Struct
from typing import Any

import pytest
from support.kafka.kafka_wire import Wire, frame, until

from logcluster.model.caller import Caller
from logcluster.model.errors import Overloaded
from logcluster.protocols.kafka.codec.fetch import FETCH
from logcluster.protocols.kafka.codec.produce import PRODUCE
from logcluster.protocols.kafka.requests import Answer, Api, Request, Served

TIME = Struct(">i")
PLAIN = Api(key=40, name="Plain", version_min=0, version_max=1, flexible_from=2, throttled_from=1)
LONG_MS = 60_000
SHORT_MS = 30


class Quotas:
    """Slow whom the test wants."""

    is_on = is_timing = True

    def __init__(self, **times_ms: int) -> None:
        self.processor = Processor()
        self.times_ms = times_ms
        self.noted: list[tuple[str, Any]] = []

    def _note(self, name: str, amount: Any) -> int:
        self.noted.append((name, amount))
        return self.times_ms.get(name, 0)

    def producing(self, caller: Caller) -> None:
        pass

    def produced(self, caller: Caller, size_bytes: int) -> int:
        return self._note("produced", size_bytes)

    def fetched(self, caller: Caller, size_bytes: int) -> int:
        return self._note("fetched", size_bytes)

    def requested(self, caller: Caller, seconds: float) -> int:
        return self._note("requested", seconds)

    def connected(self, address: str) -> int:
        if "refused" in self.times_ms:
            raise Overloaded("too many")
        return self._note("connected", address)


class Processor:
    """Each look at it takes a millisecond."""

    def __init__(self) -> None:
        self.time_ns = 0

    def used_ns(self) -> int:
        self.time_ns += 1_000_000
        return self.time_ns

    def waited_ns(self) -> int | None:
        return None


class Throttled(Wire):
    """Answers with four zeros for the time, and then the body of the request."""

    def __init__(self, **times_ms: int) -> None:
        self.quotas: Any = Quotas(**times_ms)
        self.begun: list[int] = []
        served = [Served(api, self.serve) for api in (FETCH, PLAIN)]
        served.append(Served(PRODUCE, direct=lambda request, answer: answer(self.say(request))))
        super().__init__(served, quotas=self.quotas)

    async def serve(self, request: Request) -> Answer:
        return self.say(request)

    def say(self, request: Request) -> Answer:
        self.begun.append(request.correlation_id)
        return (TIME.pack(request.throttle_ms) + bytes(request.frame[request.start :]), b"rest")


@pytest.mark.parametrize(
    ("api", "version", "quota", "is_told"),
    [
        (FETCH, 4, "fetched", True),
        (PLAIN, 1, "requested", True),
        (PLAIN, 0, "requested", False),
        (PRODUCE, 3, "produced", True),
    ],
)
async def test_a_client_is_answered_told_and_left_waiting(api: Api, version: int, quota: str, is_told: bool) -> None:
    async with Throttled(**{quota: SHORT_MS}) as wire:
        client, other = await wire.connect(), await wire.connect()
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        client.send(frame(api.key, version, 1, b"body"), frame(PLAIN.key, 0, 2, b"body"))
        number, answer = await client.answer()
        assert (number, answer) == (1, TIME.pack(SHORT_MS if is_told else 0) + b"bodyrest")
        assert (await client.answer())[0] == 2
        assert loop.time() - started_s >= SHORT_MS / 1000
        assert await other.is_served()


async def test_who_is_slowed_is_not_heard_and_others_are() -> None:
    async with Throttled(fetched=LONG_MS) as wire:
        client, other = await wire.connect(), await wire.connect()
        client.send(frame(FETCH.key, 4, 1))
        assert (await client.answer())[0] == 1
        client.send(frame(PLAIN.key, 0, 2))
        other.send(frame(PLAIN.key, 0, 3))
        assert (await other.answer())[0] == 3
        await asyncio.sleep(0.02)
        assert wire.begun == [1, 3]


async def test_who_is_slowed_may_go() -> None:
    async with Throttled(fetched=LONG_MS) as wire:
        client = await wire.connect()
        client.send(frame(FETCH.key, 4, 1))
        await client.answer()
        client.writer.close()
        await until(lambda: not wire.connections)


async def test_what_was_taken_is_measured() -> None:
    async with Throttled() as wire:
        client = await wire.connect()
        client.send(frame(PRODUCE.key, 3, 1, b"x" * 100), frame(FETCH.key, 4, 2, b"y" * 50))
        await client.answer()
        await client.answer()
        size_bytes = len(frame(PRODUCE.key, 3, 1, b"x" * 100)) - TIME.size
        noted = [(name, amount) for name, amount in wire.quotas.noted if name != "requested"]
        assert noted == [("connected", "127.0.0.1"), ("produced", size_bytes), ("fetched", 4 + 50 + 4 + 4)]
        assert [amount for name, amount in wire.quotas.noted if name == "requested"] == [pytest.approx(0.001)] * 2


@pytest.mark.parametrize(("times_ms", "is_closed"), [({"connected": LONG_MS}, False), ({"refused": 1}, True)])
async def test_who_connects_too_often_waits_or_is_refused(times_ms: dict[str, int], is_closed: bool) -> None:
    async with Throttled(**times_ms) as wire:
        client = await wire.connect()
        if is_closed:
            assert await client.is_closed()
        else:
            client.send(frame(PLAIN.key, 0, 1))
            await asyncio.sleep(0.02)
            assert wire.begun == [] and len(wire.connections) == 1
