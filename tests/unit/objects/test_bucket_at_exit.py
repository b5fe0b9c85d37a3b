"""A program that ends right after a request to a bucket exits normally."""

import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, time
from logcluster.objects.opening import open_object_store
from obstore.store import MemoryStore

async def main():
    open_object_store("s3://bucket/logs", endpoint="http://127.0.0.1:1")  # sends no request
    loop = asyncio.get_running_loop()
    wake = loop._write_to_self

    def wake_and_linger():
        wake()
        time.sleep(0.3)
        print("returned", flush=True)

    loop._write_to_self = wake_and_linger
    await MemoryStore().put_async("a", b"")

asyncio.run(main())
"""


def test_the_exit_waits_for_the_thread_that_has_delivered_the_response(monkeypatch):
    pytest.importorskip("obstore")
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "dummy")
    finished = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    assert finished.stdout == "returned\n"
