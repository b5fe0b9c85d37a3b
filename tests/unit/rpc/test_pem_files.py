"""Certificates, keys and authorities work on both transports, however their files were saved."""

import asyncio
import os
import textwrap

import grpc
import pytest
import trustme

from logcluster.config.sections import TlsSection
from logcluster.model.errors import InvalidConfig
from logcluster.rpc.node_tls import as_client, load_tls
from logcluster.rpc.tls import ClientTls

SAVED = {
    "byte order marks": lambda blocks: b"".join(block.encode("utf-8-sig") for block in blocks),
    "utf-16": lambda blocks: "".join(blocks).replace("\n", "\r\n").encode("utf-16"),
    "crlf": lambda blocks: "".join(blocks).replace("\n", "\r\n").encode(),
    "indented": lambda blocks: textwrap.indent("".join(blocks), "    ").replace("\n", " \n\n").encode(),
    "no final newlines": lambda blocks: "".join(block.strip() for block in blocks).encode(),
    "one line": lambda blocks: "".join(blocks).replace("\n", " ").encode(),
    "comments": lambda blocks: "".join(f"Bag Attributes: Müller\n{block}" for block in blocks).encode("latin-1"),
}


def saved_files(tmp_path, save):
    """The handshake needs the second block of both the chain and the bundle."""
    root = trustme.CA()
    issued = root.create_child_ca().issue_cert("127.0.0.1")
    blocks = {
        "cert_file": issued.cert_chain_pems,
        "key_file": [issued.private_key_pem],
        "ca_file": [trustme.CA().cert_pem, root.cert_pem],
    }
    for name, pems in blocks.items():
        (tmp_path / name).write_bytes(save([pem.bytes().decode() for pem in pems]))
    return TlsSection(**{name: str(tmp_path / name) for name in blocks}, client_auth="required")


async def greeting_by_ssl(files):
    def greet(_reader, writer):
        writer.write(b"hello")
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0, ssl=load_tls(files).server) as server:
        address = server.sockets[0].getsockname()
        reader, writer = await asyncio.open_connection(*address, ssl=ClientTls(as_client(files)).context())
        greeting = await reader.read()
        writer.close()
        await writer.wait_closed()
        return greeting


@pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)
async def test_files_work_with_ssl_and_grpc(tmp_path, save):
    files = saved_files(tmp_path, save)
    assert await greeting_by_ssl(files) == b"hello"

    server, configuration = grpc.aio.server(), load_tls(files).grpc
    credentials = grpc.dynamic_ssl_server_credentials(configuration, lambda: None, require_client_authentication=True)
    port = server.add_secure_port("127.0.0.1:0", credentials)
    await server.start()
    try:
        async with grpc.aio.secure_channel(f"127.0.0.1:{port}", ClientTls(as_client(files)).credentials()) as channel:
            assert await channel.unary_unary("/no.Service/Method")(b"").code() is grpc.StatusCode.UNIMPLEMENTED
    finally:
        await server.stop(None)


async def test_a_system_without_memory_files_uses_a_temporary_one(tmp_path, monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    assert await greeting_by_ssl(saved_files(tmp_path, SAVED["utf-16"])) == b"hello"


def test_a_chain_that_is_cut_off_is_refused(tmp_path):
    files = saved_files(tmp_path, lambda blocks: "".join(blocks).encode())
    (tmp_path / "cert_file").write_bytes((tmp_path / "cert_file").read_bytes()[:-100])
    with pytest.raises(InvalidConfig, match="cert_file"):
        load_tls(files)
