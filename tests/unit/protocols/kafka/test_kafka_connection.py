"""Connections of Kafka's clients: order, back-pressure, and what is left when they end."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Any

import grpc
import pytest
from support.kafka.kafka_wire import DIRECT, PROMPT, WAITING, Wire, frame, until

from logcluster.node.metrics.requests import RequestMeasures
from logcluster.protocols.kafka import connection as module
from logcluster.protocols.kafka.codec.frames import SPACE_SIZE_BYTES
from logcluster.protocols.kafka.requests import Answer, Api, HangUp, Request, Served


async def test_answers_come_in_the_order_of_the_requests() -> None:
    async with Wire() as wire:
        client = await wire.connect()
        wire.handlers.is_holding = True
        client.send(*(frame(DIRECT.key, 0, number, b"%d" % number) for number in range(5)))
        await until(lambda: len(wire.handlers.held) == 5)
        wire.handlers.release(b"3", b"1", b"2", b"4", b"0")
        assert [await client.answer() for _ in range(5)] == [(number, b"%d" % number) for number in range(5)]


async def test_what_is_answered_together_leaves_together(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also when each answer lets another request begin."""
    written: list[int] = []
    async with Wire() as wire:
        client = await wire.connect()
        wire.handlers.is_holding = True
        count = module.OPEN_REQUESTS_MAX
        client.send(*(frame(DIRECT.key, 0, number, b"%d" % number) for number in range(count + 5)))
        await until(lambda: len(wire.handlers.held) == count)
        monkeypatch.setattr(module, "write_parts", lambda transport, parts: written.append(len(parts)))
        wire.handlers.release(*(b"%d" % number for number in range(10)))
        await until(lambda: written)
        assert written == [20], "a header and a body each"


async def test_only_requests_without_a_task_begin_before_the_one_before_is_answered() -> None:
    async with Wire() as wire:
        client = await wire.connect()
        wire.handlers.is_holding = True
        client.send(
            frame(DIRECT.key, 0, 1, b"a"),
            frame(DIRECT.key, 0, 2, b"b"),
            frame(WAITING.key, 0, 3, b"c"),
            frame(DIRECT.key, 0, 4, b"d"),
        )
        await until(lambda: wire.handlers.begun == [b"a", b"b"])
        wire.handlers.release(b"b")
        await asyncio.sleep(0.02)
        assert wire.handlers.begun == [b"a", b"b"], "c is not to begin before a is answered"
        wire.handlers.release(b"a")
        await until(lambda: wire.handlers.begun == [b"a", b"b", b"c"])
        await asyncio.sleep(0.02)
        assert b"d" not in wire.handlers.begun, "d is not to begin before c is answered"
        wire.handlers.release(b"c")
        await until(lambda: b"d" in wire.handlers.held)
        wire.handlers.release(b"d")
        assert [(await client.answer())[0] for _ in range(4)] == [1, 2, 3, 4]


async def test_a_request_that_waits_for_nothing_needs_no_task(monkeypatch: pytest.MonkeyPatch) -> None:
    async with Wire() as wire:
        tasks: list[str] = []
        spawn = wire.listener.scope.spawn

        def note(work: Any, *, name: str) -> Any:
            tasks.append(name)
            return spawn(work, name=name)

        monkeypatch.setattr(wire.listener.scope, "spawn", note)
        client = await wire.connect()
        client.send(*(frame(PROMPT.key, 0, number, b"%d" % number) for number in range(3)))
        assert [await client.answer() for _ in range(3)] == [(number, b"%d" % number) for number in range(3)]
        assert not tasks
        wire.handlers.is_holding = True
        client.send(frame(PROMPT.key, 0, 3, b"3"), frame(PROMPT.key, 0, 4, b"4"))
        await until(lambda: wire.handlers.held)
        assert wire.handlers.begun[3:] == [b"3"]
        wire.handlers.is_holding = False
        wire.handlers.release(b"3")
        assert [await client.answer() for _ in range(2)] == [(3, b"3"), (4, b"4")]
        assert tasks == [PROMPT.name]


async def test_requests_may_be_cut_anywhere() -> None:
    numbers = range(300)
    kinds = (WAITING, DIRECT, DIRECT, PROMPT)
    sent = b"".join(frame(kinds[number % len(kinds)].key, 0, number, b"x" * number) for number in numbers)
    chance = random.Random(5)
    async with Wire() as wire:
        client = await wire.connect()

        async def send() -> None:
            position = 0
            while position < len(sent):
                size = chance.choice((1, 3, 11, 5_000))
                client.send(sent[position : position + size])
                position += size
                await asyncio.sleep(0)

        sending = asyncio.ensure_future(send())
        assert [await client.answer() for _ in numbers] == [(number, b"x" * number) for number in numbers]
        await sending


async def test_flexible_versions_have_tags_in_both_headers() -> None:
    async with Wire() as wire:
        client = await wire.connect()
        client.send(frame(DIRECT.key, 1, 1, b"\x01\x05\x02??body"), frame(DIRECT.key, 0, 2, b"body"))
        assert await client.answer() == (1, b"\x00body")
        assert await client.answer() == (2, b"body")


async def test_a_client_may_have_no_name_or_another_one_later() -> None:
    async with Wire() as wire:
        client = await wire.connect()
        client.send(frame(DIRECT.key, 0, 1))
        await client.answer()
        (end,) = wire.connections
        assert (end.caller.client_id, end.caller.address, end.caller.listener) == ("shop", "127.0.0.1", "kafka")
        client.send(b"\x00\x00\x00\x0a" + module.HEADER.pack(DIRECT.key, 0, 2, -1))
        await client.answer()
        assert end.caller.client_id == ""


async def test_no_answer_is_sent_where_none_is_wanted() -> None:
    async with Wire() as wire:
        client = await wire.connect()
        wire.handlers.is_holding = True
        client.send(*(frame(DIRECT.key, 0, number, b"%d" % number) for number in range(3)))
        await until(lambda: len(wire.handlers.held) == 3)
        wire.handlers.release(b"2")
        wire.handlers.held.pop(b"0")(None)
        wire.handlers.held.pop(b"1")(None)
        assert await client.answer() == (2, b"2")


async def test_a_failure_that_cannot_be_told_ends_the_connection_behind_the_answers_before() -> None:
    async with Wire() as wire:
        client = await wire.connect()
        wire.handlers.is_holding = True
        client.send(*(frame(DIRECT.key, 0, number, b"%d" % number) for number in range(2)))
        await until(lambda: len(wire.handlers.held) == 2)
        wire.handlers.held.pop(b"1")(HangUp("nothing was written"))
        wire.handlers.release(b"0")
        assert await client.answer() == (0, b"0")
        assert await client.is_closed()


async def test_who_takes_no_answers_is_not_served_further() -> None:
    answer, count = bytes(100_000), 200
    async with Wire() as wire:
        client = await wire.connect(limit=1_000)
        for number in range(count):
            client.send(frame(DIRECT.key, 0, number, answer))
        (end,) = wire.connections
        await until(lambda: not end.socket.is_reading)
        begun = len(wire.handlers.begun)
        await asyncio.sleep(0.05)
        assert len(wire.handlers.begun) == begun < count
        assert end.socket.transport.get_write_buffer_size() < 4 * 1024 * 1024
        assert [await client.answer() for _ in range(count)] == [(number, answer) for number in range(count)]


async def test_nothing_more_begins_while_answers_are_not_taken() -> None:
    """Also of what has been read already: small requests may have large answers."""

    def answer_at_length(request: Request, answer: Callable[[Answer], None]) -> None:
        begun.append(request.correlation_id)
        answer((bytes(1_000_000),))

    begun: list[int] = []
    async with Wire((Served(DIRECT, direct=answer_at_length),)) as wire:
        client = await wire.connect(limit=1_000)
        client.send(*(frame(DIRECT.key, 0, number) for number in range(90)))
        await until(lambda: begun)
        await asyncio.sleep(0.05)
        assert len(begun) < 30
        assert [(await client.answer())[0] for _ in range(90)] == begun == list(range(90))


@pytest.mark.parametrize(("size_bytes", "count"), [(1_000_000, 60), (10, 100_000)], ids=["large", "small"])
async def test_who_sends_without_end_is_read_no_further_than_is_served(size_bytes: int, count: int) -> None:
    """The second request waits behind the first one; what follows it stays with the client."""
    async with Wire() as wire:
        client = await wire.connect()
        wire.handlers.is_holding = True
        client.send(frame(WAITING.key, 0, 0, b"first"))
        await until(lambda: wire.handlers.held)
        (end,) = wire.connections
        request = frame(WAITING.key, 0, 1, bytes(size_bytes), client_id=b"")
        client.send(request * count)
        await until(lambda: not end.socket.is_reading)
        await asyncio.sleep(0.05)
        assert len(wire.handlers.begun) == 1
        assert end._waiting_size_bytes < module.WAITING_SIZE_BYTES_MAX + 2 * size_bytes
        assert len(end._waiting) < module.OPEN_REQUESTS_MAX + SPACE_SIZE_BYTES / len(request)
        wire.handlers.is_holding = False
        wire.handlers.release(b"first")
        assert (await client.answer())[0] == 0
        for _ in range(60):
            assert (await client.answer())[0] == 1


async def test_many_small_requests_leave_turns_to_others() -> None:
    """Fails by order, not by time."""
    async with Wire() as wire:
        busy, other = await wire.connect(), await wire.connect()
        requests = b"".join(frame(DIRECT.key, 0, number, b"busy", client_id=b"") for number in range(8_000))
        busy.send(requests)
        await until(lambda: wire.handlers.begun)
        other.send(frame(DIRECT.key, 0, 1, b"other"))
        assert [await busy.answer() for _ in range(8_000)][-1] == (7_999, b"busy")
        await other.answer()
        assert wire.handlers.begun.index(b"other") < 8_000


@pytest.mark.parametrize("kind", [WAITING, PROMPT], ids=lambda kind: kind.name)
@pytest.mark.parametrize("is_reset", [False, True], ids=["closed", "reset"])
async def test_nothing_is_left_of_a_client_that_goes_while_it_waits(is_reset: bool, kind: Api) -> None:
    async with Wire() as wire:
        client = await wire.connect()
        wire.handlers.is_holding = True
        client.send(frame(kind.key, 0, 1, b"a"), frame(kind.key, 0, 2, b"b"))
        await until(lambda: wire.handlers.held)
        if is_reset:
            client.writer.transport.abort()
        else:
            client.writer.close()
        await until(lambda: not wire.connections and not wire.listener.scope.task_count)
        assert wire.handlers.cancelled == [b"a"]
        assert wire.handlers.begun == [b"a"]


async def test_a_listener_that_stops_answers_what_has_begun() -> None:
    async with Wire() as wire:
        client, idle = await wire.connect(), await wire.connect()
        assert await idle.is_served()
        wire.handlers.is_holding = True
        client.send(frame(WAITING.key, 0, 1, b"a"), frame(WAITING.key, 0, 2, b"b"))
        await until(lambda: wire.handlers.held)
        stopping = asyncio.ensure_future(wire.listener.stop(60_000))
        await asyncio.sleep(0.05)
        wire.handlers.release(b"a")
        await stopping
        assert await client.answer() == (1, b"a")
        assert await client.is_closed()
        assert await idle.is_closed()
        assert wire.handlers.begun == [b"a"]
        with pytest.raises(OSError):
            await wire.connect()


async def test_a_listener_waits_no_longer_than_it_may() -> None:
    async with Wire() as wire:
        client = await wire.connect()
        wire.handlers.is_holding = True
        client.send(frame(WAITING.key, 0, 1, b"a"))
        await until(lambda: wire.handlers.held)
        await wire.listener.stop(30)
        assert await client.is_closed()
        assert wire.handlers.cancelled == [b"a"]
        assert wire.listener.scope.task_count == 0


async def test_there_are_no_more_connections_than_allowed() -> None:
    async with Wire(connections_max=2) as wire:
        first, second = await wire.connect(), await wire.connect()
        assert await first.is_served()
        assert await second.is_served()
        assert await (await wire.connect()).is_closed()
        assert await first.is_served()
        assert wire.listener.statistics()["connections_refused"] == 1
        first.writer.close()
        await until(lambda: len(wire.connections) == 1)
        assert await (await wire.connect()).is_served()


async def test_a_connection_on_which_nothing_happens_is_closed_in_the_end() -> None:
    async with Wire(idle_ms_max=500) as wire:
        idle, busy = await wire.connect(), await wire.connect()
        wire.handlers.is_holding = True
        busy.send(frame(WAITING.key, 0, 1, b"a"))
        assert await idle.is_closed()
        await asyncio.sleep(0.6)
        wire.handlers.release(b"a")
        assert await busy.answer() == (1, b"a"), "a client that waits for an answer is not idle"
        assert await busy.is_closed()
        assert wire.listener.statistics()["connections_ended"] == 0


async def test_requests_are_counted_timed_and_sized() -> None:
    async with Wire() as wire:
        measures = RequestMeasures("kafka")
        wire.listener.measure_with(measures)
        client, bad, gone = [await wire.connect() for _ in range(3)]
        request = frame(DIRECT.key, 0, 1, b"body")
        client.send(request, request, frame(WAITING.key, 0, 2, b"body"))
        answers = [await client.answer() for _ in range(3)]
        bad.send(frame(DIRECT.key, 0, 1, b"refuse"))
        assert await bad.is_closed()
        wire.handlers.is_holding = True
        gone.send(frame(WAITING.key, 0, 1, b"held"))
        await until(lambda: wire.handlers.held)
        gone.writer.transport.abort()
        await until(lambda: len(wire.connections) == 1)
        direct, waiting = (measures.measure_of(api.name, is_stream=False) for api in (DIRECT, WAITING))
        assert (direct.ok_count, direct.other_counts) == (2, {grpc.StatusCode.INVALID_ARGUMENT.value[0]: 1})
        assert direct.request_size_bytes == 2 * (len(request) - 4) + len(b"refuse") + len(request) - 8
        assert direct.response_size_bytes == 2 * (4 + len(answers[0][1]))
        assert (waiting.ok_count, waiting.other_counts) == (1, {grpc.StatusCode.CANCELLED.value[0]: 1})
