"""The HTTP connections of the SQS port: framing, limits, deadlines, memory, hanging up and shutdown."""

from __future__ import annotations

import asyncio
import json

import pytest
from hypothesis import given, settings, strategies as st

from chaos.fuzz.sqs_rig import SIGNED, http_request, sqs_rig
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import AuthenticationFailed, Overloaded
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.connections.connection import LINGER_TIMEOUT_MS
from logcluster.protocols.sqs.core.http import Request, Response
from logcluster.protocols.sqs.listener import connection as limits
from logcluster.protocols.sqs.listener.listener import api_name
from logcluster.protocols.sqs.listener.reader import BODY_BYTES_MAX, HEAD_BYTES_MAX, RequestReader
from logcluster.rpc import request_budget

LIST = http_request("ListQueues")
POLL = http_request("ReceiveMessage", {"QueueUrl": "jobs", "WaitTimeSeconds": 20})
HEAD = b"POST / HTTP/1.1\r\nHost: a\r\n"
CHUNKED = HEAD + b"Transfer-Encoding: chunked\r\n\r\n"
PAST_DEADLINE_MS = limits.REQUEST_TIMEOUT_MS + 2 * limits.CHECK_INTERVAL_MS


def sending(size_bytes: int, headers: str = "") -> bytes:
    return http_request("SendMessage", {"QueueUrl": "jobs", "MessageBody": "x" * size_bytes}, headers)


def statuses(responses: list[Response]) -> list[int]:
    return [response.status for response in responses]


pieces = st.lists(st.sampled_from([b"\r", b"\n", b"\r\n\r\n", b"0", b"a"]), min_size=1).map(b"".join)


@settings(max_examples=80)
@given(st.lists(st.tuples(st.lists(pieces, max_size=3), st.booleans()), min_size=1, max_size=4), st.integers(1, 90))
def test_http_bodies_are_read_alike_however_they_are_framed_and_split(
    bodies: list[tuple[list[bytes], bool]], step: int
) -> None:
    data = b""
    for chunks, is_chunked in bodies:
        if is_chunked:
            data += CHUNKED + b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks) + b"0\r\n\r\n"
        else:
            data += HEAD + b"Content-Length: %d\r\n\r\n" % sum(map(len, chunks)) + b"".join(chunks)
    reader, read = RequestReader(), []
    for start in range(0, len(data), step):
        reader.pending += data[start : start + step]
        while (reader.head or reader.read_head()) and (request := reader.read_body()):
            read.append(request.body)
    assert read == [b"".join(chunks) for chunks, _ in bodies]
    assert not reader.pending


def test_repeated_http_headers_are_joined_and_trailers_are_dropped() -> None:
    reader = RequestReader()
    reader.pending += b"GET http://x/a%20b?c=d HTTP/1.1\r\nHost: a\r\nX: 1 \r\nx: \xfc\r\n" + CHUNKED[len(HEAD) :]
    reader.pending += b"0\r\nAuthorization: late\r\n\r\n" + HEAD + b"\r\n"
    reader.read_head()
    headers = {"host": "a", "x": "1,ü", "transfer-encoding": "chunked"}
    assert reader.read_body() == Request("GET", "/a%20b", "c=d", headers, b"")
    assert reader.read_head() == Request("POST", "/", "", {"host": "a"}, b"")


@pytest.mark.parametrize(
    ("path", "headers", "expected"),
    [
        ("/", {}, "sqs"),
        ("/0/queues", {}, "sqs"),
        ("/queues", {"x-amz-target": ""}, "sqs"),
        ("/queues/a/messages", {}, "mns"),
        ("/", {"x-mns-version": ""}, "mns"),
        ("/", {"authorization": "MNS a:b"}, "mns"),
    ],
)
def test_the_api_is_recognized_by_headers_or_path(path: str, headers: dict[str, str], expected: str) -> None:
    assert api_name(Request("GET", path, "", headers, b"")) == expected


@pytest.mark.parametrize(
    ("data", "status"),
    [
        pytest.param(b"\x16\x03\x01\x02\x00", 400, id="tls"),
        pytest.param(b"GET / HTTP/1.1\r\n\r\n", 400, id="no host"),
        pytest.param(b"GET / HTTP/1.1\r\nHost: a/<b>\r\n\r\n", 400, id="bad host"),
        pytest.param(b"CONNECT a:1 HTTP/1.1\r\nHost: a\r\n\r\n", 405, id="connect"),
        pytest.param(HEAD + b"X: " + b"a" * HEAD_BYTES_MAX, 431, id="long head"),
        pytest.param(HEAD + b"X: a\r\n" * 101 + b"\r\n", 431, id="many headers"),
        pytest.param(HEAD + b"Content-Length: %d\r\n\r\n" % (BODY_BYTES_MAX + 1), 413, id="long body"),
        pytest.param(CHUNKED + b"ffffff\r\n" + bytes(BODY_BYTES_MAX + 9), 413, id="long chunk"),
        pytest.param(CHUNKED + b"0\r\nX: " + b"a" * (BODY_BYTES_MAX + 9), 413, id="long trailer"),
        pytest.param(CHUNKED + b"x\r\n\r\n", 400, id="bad chunk"),
        pytest.param(HEAD + b"Content-Length: 1\r\n" + CHUNKED[len(HEAD) :], 400, id="two framings"),
        pytest.param(HEAD + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n", 400, id="two lengths"),
        pytest.param(HEAD + b"Transfer-Encoding: gzip, chunked\r\n\r\n", 400, id="gzip"),
    ],
)
async def test_bad_http_gets_an_error_and_ends_the_connection(data: bytes, status: int) -> None:
    async with sqs_rig() as rig:
        wire = rig.wire()
        (response,) = await rig.send(wire, data)
        assert (response.status, wire.has_eof, b"<ErrorResponse" in response.body) == (status, True, True)
        assert await rig.send(wire, LIST) == []
        await rig.pass_ms(LINGER_TIMEOUT_MS + limits.CHECK_INTERVAL_MS)
        assert wire.is_closed


async def test_pipelined_requests_are_served_in_order_until_one_asks_to_close() -> None:
    async with sqs_rig() as rig:
        upgrade = "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n"
        last = http_request("ListQueues", headers="Connection: close\r\n")
        responses = await rig.send(wire := rig.wire(), sending(1, upgrade) + http_request("Nonsense") + last + LIST)
        assert statuses(responses) == [200, 400, 200]
        assert [dict(response.headers)["connection"] for response in responses] == ["keep-alive"] * 2 + ["close"]
        assert wire.has_eof
        counted = {("sqs", "SendMessage", 200): 1, ("sqs", "", 400): 1, ("sqs", "ListQueues", 200): 1}
        assert rig.listener.requests == counted


async def test_a_response_to_head_has_no_body() -> None:
    async with sqs_rig() as rig:
        (wire := rig.wire()).put_bytes(b"HEAD / HTTP/1.1\r\nHost: a\r\n\r\n")
        await rig.settle()
        assert wire.output.startswith(b"HTTP/1.1 405")
        assert wire.output.endswith(b"\r\n\r\n")


async def test_a_browser_may_not_call_for_a_page_of_another_site() -> None:
    async with sqs_rig() as rig:
        for site, status in (("cross-site", 403), ("none", 200)):
            assert statuses(await rig.send(rig.wire(), sending(1, f"Sec-Fetch-Site: {site}\r\n"))) == [status]
        assert len(rig.broker.sent) == 1


async def test_a_blocked_certificate_is_refused_on_an_open_sqs_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    async with sqs_rig() as rig:
        assert statuses(await rig.send(wire := rig.wire(), LIST)) == [200]
        monkeypatch.setattr(rig.services.certificates, "refusal_of", lambda _der: AuthenticationFailed("blocked"))
        assert statuses(await rig.send(wire, LIST)) == [403]


async def test_an_unexpected_error_is_500_without_its_text_and_the_connection_lasts() -> None:
    async with sqs_rig() as rig:
        rig.broker.failure = KeyError("secret")
        (response,) = await rig.send(wire := rig.wire(), LIST)
        assert (response.status, b"secret" in response.body, rig.listener.statistics()["incidents"]) == (500, False, 1)
        rig.broker.failure = None
        assert statuses(await rig.send(wire, LIST)) == [200]


@pytest.mark.parametrize("sent_bytes", [10, -50])
async def test_a_dripping_http_request_times_out(sent_bytes: int) -> None:
    async with sqs_rig() as rig:
        wire, data = rig.wire(), sending(100)
        responses = await rig.send(wire, data[:sent_bytes])
        for byte in data[sent_bytes:][: PAST_DEADLINE_MS // limits.CHECK_INTERVAL_MS]:
            await rig.pass_ms(limits.CHECK_INTERVAL_MS)
            responses += await rig.send(wire, bytes([byte]))
        assert statuses(responses) == [408]


async def test_a_large_body_that_arrives_steadily_may_take_longer() -> None:
    async with sqs_rig() as rig:
        wire, data, responses = rig.wire(), sending(MIB), []
        for start in range(0, len(data), 2 * limits.PROGRESS_BYTES):
            responses += await rig.send(wire, data[start : start + 2 * limits.PROGRESS_BYTES])
            await rig.pass_ms(limits.CHECK_INTERVAL_MS)
        assert statuses(responses) == [200]


async def test_idle_http_connections_are_closed_and_those_of_strangers_sooner() -> None:
    async with sqs_rig() as rig:
        rig.broker.has_users = True
        silent, stranger, user, polling = (rig.wire() for _ in range(4))
        assert statuses(await rig.send(stranger, LIST) + await rig.send(user, sending(1, SIGNED))) == [403, 200]
        rig.broker.gate.clear()
        await rig.send(polling, http_request("ReceiveMessage", {"QueueUrl": "jobs"}, SIGNED))
        await rig.pass_ms(PAST_DEADLINE_MS)
        assert [wire.is_closed for wire in rig.wires] == [True, True, False, False]
        await rig.pass_ms(limits.IDLE_TIMEOUT_MS)
        assert (user.is_closed, polling.is_closed, silent.output) == (True, False, b"")


async def test_a_client_that_does_not_read_gets_no_more_responses_and_is_dropped() -> None:
    async with sqs_rig() as rig:
        wire = rig.wire()
        wire.connection.pause_writing()
        assert len(await rig.send(wire, LIST * 5_000)) == 1
        assert len(wire.unread) > len(LIST) * 5_000 - 3 * limits.UNRESERVED_BYTES_MAX
        wire.connection.resume_writing()
        wire.connection.pause_writing()
        await asyncio.sleep(0.002)
        assert len(await rig.send(wire)) == 1
        await rig.pass_ms(PAST_DEADLINE_MS)
        assert wire.is_closed


async def test_a_client_that_reads_a_large_response_steadily_may_take_longer() -> None:
    async with sqs_rig() as rig:
        wire = rig.wire()
        wire.connection.pause_writing()
        await rig.send(wire, LIST)
        for unsent_bytes in range(MIB, 0, -2 * limits.PROGRESS_BYTES):
            wire.unsent_bytes = unsent_bytes
            await rig.pass_ms(limits.CHECK_INTERVAL_MS)
        assert not wire.is_closed


async def test_the_partial_heads_and_unread_responses_of_strangers_count_as_their_memory() -> None:
    async with sqs_rig(unauthenticated_bytes_max=MIB) as rig:
        rig.broker.has_users = True
        await rig.send(rig.wire(), HEAD)
        assert rig.budget.unauthenticated.size_bytes == len(HEAD)
        deaf = rig.wire()
        deaf.unsent_bytes = MIB
        deaf.connection.pause_writing()
        await rig.send(deaf, LIST)
        assert (deaf.is_closed, rig.budget.evictions_total) == (True, 1)


async def test_a_caller_on_the_external_sqs_port_is_known_as_external() -> None:
    async with sqs_rig() as rig:
        await rig.send(rig.wire(is_external=True), LIST)
        assert rig.broker.connected == [Caller(ANONYMOUS, "sqs", "127.0.0.1", "", is_external=True)]


async def test_strangers_share_a_small_pool_which_a_signed_request_leaves() -> None:
    async with sqs_rig(unauthenticated_bytes_max=MIB) as rig:
        rig.broker.has_users = True
        large, small, user = rig.wire(), rig.wire(), rig.wire()
        assert statuses(await rig.send(user, sending(900 * KIB, SIGNED))) == [200]
        await rig.send(user, sending(900 * KIB, SIGNED)[:-1])
        await rig.send(large, sending(900 * KIB)[:-1])
        assert 900 * KIB < rig.budget.size_bytes < MIB, "only the user has a reservation"
        assert await rig.send(small, sending(300 * KIB)[:-1]) == []
        assert statuses(await rig.send(large)) == [503]
        assert statuses(await rig.send(small, b"}") + await rig.send(user, b"}")) == [403, 200]
        assert (rig.budget.unauthenticated.size_bytes, rig.budget.size_bytes) == (0, 0)


async def test_the_first_signed_request_is_charged_while_it_is_served() -> None:
    async with sqs_rig() as rig:
        rig.broker.has_users = True
        rig.broker.gate.clear()
        await rig.send(rig.wire(), sending(MIB, SIGNED))
        assert (rig.budget.size_bytes > MIB, rig.budget.unauthenticated.size_bytes) == (True, 0)


async def test_a_large_body_waits_for_memory_and_only_then_is_invited() -> None:
    async with sqs_rig(size_bytes_max=MIB) as rig:
        first, late = rig.wire(), rig.wire()
        rig.broker.gate.clear()
        await rig.send(first, sending(MIB))
        head, _, body = sending(MIB, "Expect: 100-continue\r\n").partition(b"\r\n\r\n")
        assert await rig.send(late, sending(MIB)) == []
        assert late.is_paused
        await rig.pass_ms(limits.MEMORY_TIMEOUT_MS + limits.CHECK_INTERVAL_MS)
        assert statuses(await rig.send(late)) == [503]
        assert await rig.send(invited := rig.wire(), head + b"\r\n\r\n") == []
        rig.broker.gate.set()
        assert statuses(await rig.send(invited)) == [100]
        assert statuses(await rig.send(invited, body)) == [200]


async def test_only_a_large_chunked_body_reserves_memory_and_loses_it_if_it_stalls(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(request_budget, "STALL_CHECK_INTERVAL_MS", 1)
    async with sqs_rig(size_bytes_max=MIB) as rig:
        stalling, waiting = rig.wire(), rig.wire()
        await rig.send(stalling, CHUNKED + b"fffff\r\n" + bytes(KIB))
        assert rig.budget.size_bytes == 0
        await rig.send(stalling, bytes(limits.UNRESERVED_BYTES_MAX))
        assert rig.budget.size_bytes == BODY_BYTES_MAX
        waiting.put_bytes(CHUNKED + b"40000\r\n" + b"a" * 0x40000 + b"\r\n0\r\n\r\n")
        while not (responses := await rig.send(waiting)):
            await asyncio.sleep(0.001)
        assert (b"MissingAction" in responses[0].body, statuses(await rig.send(stalling))) == (True, [408])


@pytest.mark.parametrize("is_reset", [False, True])
async def test_hanging_up_cancels_a_receive_but_not_a_send(is_reset: bool) -> None:
    async with sqs_rig() as rig:
        rig.broker.gate.clear()
        for data in (POLL, sending(1)):
            await rig.send(wire := rig.wire(), data)
            assert rig.listener.statistics()["receives_waiting"] == (data is POLL)
            if is_reset:
                wire.abort()
            await rig.send(wire, then_eof=True)
        statistics = rig.listener.statistics()
        assert [statistics[name] for name in ("receives_waiting", "handlers_running", "connections")] == [0, 1, 1]
        rig.broker.gate.set()
        await rig.settle()
        assert (len(rig.broker.sent), list(rig.listener)) == (1, [])


async def test_nothing_is_leased_for_a_request_whose_client_has_left() -> None:
    async with sqs_rig() as rig:
        rig.broker.gate.clear()
        await rig.send(wire := rig.wire(), sending(1) + POLL, then_eof=True)
        rig.broker.gate.set()
        assert statuses(await rig.send(wire)) == [200, 200]
        assert [call[0] for call in rig.broker.calls] == ["send"]


async def test_shutdown_answers_polls_at_once_and_lets_a_send_finish() -> None:
    async with sqs_rig() as rig:
        idle, polling, busy, partial = (rig.wire() for _ in range(4))
        rig.broker.gate.clear()
        for wire, data in ((polling, POLL), (busy, sending(1)), (partial, sending(9)[:-1])):
            await rig.send(wire, data)
        async with asyncio.TaskGroup() as group:
            stopping = group.create_task(rig.listener.stop(60_000))
            (empty,) = await rig.send(polling)
            assert (empty.status, json.loads(empty.body), dict(empty.headers)["connection"]) == (200, {}, "close")
            assert (statuses(await rig.send(partial)), idle.is_closed, stopping.done()) == ([503], True, False)
            rig.broker.gate.set()
            assert statuses(await rig.send(busy)) == [200]


async def test_sqs_connections_obey_the_limit_and_the_connection_quota(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_address: str) -> int:
        raise Overloaded

    async with sqs_rig(connections_max=2) as rig:
        monkeypatch.setattr(rig.services.quotas, "connected", refuse)
        assert rig.wire().is_closed
        monkeypatch.setattr(rig.services.quotas, "connected", lambda _address: 60_000)
        await rig.settle()
        assert await rig.send(rig.wire(), LIST) == []
        monkeypatch.undo()
        assert statuses(await rig.send(rig.wire(), LIST)) == [200]
        assert rig.wire().is_closed


async def test_the_request_quota_delays_the_next_request_of_the_signer(monkeypatch: pytest.MonkeyPatch) -> None:
    async with sqs_rig() as rig:
        rig.broker.has_users = rig.services.quotas.is_timing = True
        monkeypatch.setattr(rig.services.quotas, "requested", lambda caller, _s: 60_000 * (caller.principal == "ann"))
        assert len(await rig.send(rig.wire(), LIST * 2)) == 2
        assert len(await rig.send(rig.wire(), sending(1, SIGNED) * 2)) == 1
