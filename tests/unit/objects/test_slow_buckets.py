"""Transfers over a slow link, and what their errors say. Requests go only to a loopback server."""

import asyncio
import os
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from support.object_stores import parts_of
from support.s3 import use_dummy_keys

from logcluster.apps.backup.stores.s3 import S3Store
from logcluster.model.errors import BackupStoreFailed, RemoteStorageUnavailable
from logcluster.objects import uplink
from logcluster.objects.opening import open_object_store
from logcluster.objects.uplink import LIMIT_S_MIN, PART_BYTES, Uplink
from logcluster.runtime.disk import InlineDisk

LIMIT_S = 0.05


class Handler(BaseHTTPRequestHandler):
    """Takes four times the first limit to store anything."""

    def answer(self, status, body=b""):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.command == "PUT":
            time.sleep(4 * LIMIT_S)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self):
        self.answer(200)

    def do_DELETE(self):
        self.answer(200)

    def do_GET(self):
        self.answer(*self.server.read_error)

    def do_POST(self):
        refusal = b"<Error><Key>p/a</Key><Code>AccessDenied</Code><Message>secret</Message></Error>"
        self.answer(
            200,
            b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"
            if "upload" in self.path
            else b"<DeleteResult>%s</DeleteResult>" % refusal,
        )

    def log_message(self, *_):
        pass


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(uplink, "LIMIT_S_MIN", LIMIT_S)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as running:
        running.handle_error = lambda *_: None  # the client hangs up when it times out
        running.read_error = 404, b"<Error><Code>NoSuchKey</Code></Error>"
        running.endpoint = f"http://127.0.0.1:{running.server_address[1]}"
        use_dummy_keys(monkeypatch, running.endpoint)
        threading.Thread(target=running.serve_forever, args=(0.01,), daemon=True).start()
        yield running
        running.shutdown()


def backups(server):
    return S3Store("s3://b/p", endpoint=server.endpoint, environment=os.environ, disk=InlineDisk())


@pytest.mark.parametrize("size_bytes", [100_000, PART_BYTES + 1])
async def test_a_repeated_upload_gets_more_time_until_it_succeeds(server, size_bytes):
    store, errors = open_object_store("s3://b/p", endpoint=server.endpoint), []
    while len(errors) < 10:
        try:
            await store.put("a", parts_of(bytes(size_bytes)))
            break
        except RemoteStorageUnavailable as error:
            errors.append(error)
    assert 0 < len(errors) < 10
    assert "the store responds" in errors[0].message and "bandwidth" in errors[0].hint
    assert store._writer._uplink.window_bytes == 0
    await store.close()


async def test_a_backup_repeats_a_slow_upload_itself_unless_the_store_fails(server):
    await backups(server).put("a", bytes(100_000))
    server.read_error = 403, b"<Error><Code>AccessDenied</Code></Error>"
    store = backups(server)
    with pytest.raises(BackupStoreFailed, match="403 AccessDenied"):
        await store.put("a", bytes(100_000))
    assert store._objects._writer._uplink.limit_s == LIMIT_S


async def test_a_backup_does_not_take_a_missing_bucket_for_a_missing_file(server):
    server.read_error = 404, b"<Error><Code>NoSuchBucket</Code></Error>"
    with pytest.raises(BackupStoreFailed, match="404 NoSuchBucket"):
        await backups(server).get("a", size_bytes_max=1)


async def test_the_refusal_of_one_key_of_a_deletion_has_its_code(server):
    with pytest.raises(RemoteStorageUnavailable, match=r"denied access \(AccessDenied\)") as raised:
        await open_object_store("s3://b/p", endpoint=server.endpoint).delete(["a"])
    assert "secret" not in str(raised.value)


async def test_uploads_take_turns_within_the_window_but_small_ones_do_not_wait():
    link, started, finish = Uplink(), [], asyncio.Event()

    async def upload(name, size_bytes):
        async with link.turn(size_bytes, 3) as count:
            started.append((name, count))
            await finish.wait()

    sizes = {"first": PART_BYTES, "cancelled": PART_BYTES, "second": PART_BYTES, "third": 100_000, "lease": 20}
    tasks = {name: asyncio.create_task(upload(name, size_bytes)) for name, size_bytes in sizes.items()}
    await asyncio.sleep(0)
    assert started == [("first", 3), ("lease", 3)]
    link.window_bytes = 0
    tasks["cancelled"].cancel()
    finish.set()
    await asyncio.wait(tasks.values())
    assert started[2:] == [("second", 1), ("third", 1)]


async def test_a_link_that_recovers_gets_its_limit_and_then_its_window_back():
    link, states = Uplink(), []
    link.window_bytes = 0
    for _ in range(3):  # requests that time out together count once
        link.lengthen(LIMIT_S_MIN)
    for duration_s in (40, 1, 20, 1, 1):
        async with link.turn(PART_BYTES, 3):
            link.succeeded(PART_BYTES, duration_s)
        states.append((link.limit_s, link.window_bytes // PART_BYTES))
    assert states == [(60, 0), (30, 0), (30, 0), (30, 2), (30, 4)]
