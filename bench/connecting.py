"""Measures the cost of connecting, authenticating and using TLS.

    python bench/connecting.py [--seconds 3]

One server process, one client process, over the lane. Prints one JSON object. `connect_…`: a new connection and one
call on it, the median in ms, and the CPU time of both processes together; `first` is with a password whose key
has not been derived yet, as in a program that starts. `call_…` and `large_…`: 16 calls in flight on one connection, of
100 bytes and of 64 KiB.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import ssl
import sys
import tempfile
import time
from collections.abc import Callable
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent.parent / "tests" / "contract" / "gen"))

import echo_pb2
import echo_pb2_grpc
import trustme
from rpc import LARGE, SMALL, Servicer, cpu_seconds, repeat

from logcluster.broker.authentication.authenticator import Authenticator
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights import scram
from logcluster.model.ids import Endpoint
from logcluster.model.rights import User
from logcluster.node.services.authentication_service import AuthenticationServicer
from logcluster.rpc.credentials import PasswordCredentials
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.rpc.lane.server import LaneServer
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk
from logcluster.runtime.entropy import SystemEntropy
from logcluster.wire.gen.logcluster.v1 import authentication_pb2_grpc

PASSWORD = "correct horse battery staple"
CLOCK = SystemClock()


def rights() -> RightsImage:
    verifiers = tuple(scram.verifier_of(PASSWORD, one, salt=bytes(16)) for one in scram.MECHANISMS)
    return RightsImage(users={"alice": User(name="alice", verifiers=verifiers, is_super=True)})


def serve(directory: str, pipe: Connection) -> None:
    async def main() -> None:
        known = rights()
        judge = Authenticator(
            rights=lambda: known, clock=CLOCK, worker=InlineDisk(), random_id=SystemEntropy().random_id
        )
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(f"{directory}/cert.pem", f"{directory}/key.pem")
        ports = []
        servers = [LaneServer(clock=CLOCK), LaneServer(clock=CLOCK, ssl=context)]
        for server in servers:
            target: Any = server
            echo_pb2_grpc.add_EchoServiceServicer_to_server(Servicer(), target)
            service = AuthenticationServicer(judge, rights=lambda: known, now_ms=CLOCK.now_ms)
            authentication_pb2_grpc.add_AuthenticationServiceServicer_to_server(service, target)
            ports.append(await server.start("127.0.0.1", 0))
        pipe.send(ports)
        await asyncio.get_running_loop().run_in_executor(None, pipe.recv)
        for server in servers:
            await server.stop(0)

    asyncio.run(main())


async def measure(ports: list[int], directory: str, server_pid: int, seconds: float) -> dict[str, float]:
    trusting = ssl.create_default_context(cafile=f"{directory}/ca.pem")
    small, large = echo_pb2.EchoRequest(payload=SMALL), echo_pb2.EchoRequest(payload=LARGE)
    result: dict[str, float] = {}

    def channel(is_tls: bool, identity: PasswordCredentials | None = None) -> LaneChannel:
        endpoint = Endpoint("127.0.0.1", ports[is_tls])
        return LaneChannel(endpoint, clock=CLOCK, ssl=trusting if is_tls else None, identity=identity)

    async def connecting(name: str, is_tls: bool, identity: Callable[[], PasswordCredentials | None]) -> None:
        async def once() -> None:
            async with channel(is_tls, identity()) as made:
                await echo_pb2_grpc.EchoServiceStub(made).Unary(small, timeout=10)

        await once()
        cpu_before = cpu_seconds(server_pid)
        durations = sorted(await repeat(once, 1, seconds))
        result[f"connect_{name}_ms"] = round(durations[len(durations) // 2] * 1e3, 2)
        result[f"connect_{name}_cpu_ms"] = round((cpu_seconds(server_pid) - cpu_before) / len(durations) * 1e3, 2)

    kept = PasswordCredentials("alice", PASSWORD)
    await connecting("plain", False, lambda: None)
    await connecting("scram", False, lambda: kept)
    await connecting("scram_first", False, lambda: PasswordCredentials("alice", PASSWORD))
    await connecting("tls", True, lambda: None)
    await connecting("tls_scram", True, lambda: kept)
    for name, is_tls in (("plain", False), ("tls", True)):
        async with channel(is_tls) as made:
            stub = echo_pb2_grpc.EchoServiceStub(made)
            for kind, request in (("call", small), ("large", large)):
                cpu_before = cpu_seconds(server_pid)
                count = len(
                    await repeat(lambda stub=stub, request=request: stub.Unary(request, timeout=10), 16, seconds)
                )
                result[f"{kind}_{name}_per_s"] = round(count / seconds)
                result[f"{kind}_{name}_cpu_us"] = round((cpu_seconds(server_pid) - cpu_before) / count * 1e6, 1)
    return result


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each measurement")
    seconds = parser.parse_args().seconds
    with tempfile.TemporaryDirectory() as directory:
        authority = trustme.CA()
        issued = authority.issue_cert("127.0.0.1")
        authority.cert_pem.write_to_path(f"{directory}/ca.pem")
        issued.cert_chain_pems[0].write_to_path(f"{directory}/cert.pem")
        issued.private_key_pem.write_to_path(f"{directory}/key.pem")
        pipe, far_end = multiprocessing.get_context("spawn").Pipe()
        server = multiprocessing.get_context("spawn").Process(target=serve, args=(directory, far_end))
        server.start()
        try:
            assert server.pid is not None
            print(json.dumps(asyncio.run(measure(pipe.recv(), directory, server.pid, seconds)), indent=2))
        finally:
            pipe.send(None)
            server.join(10)


if __name__ == "__main__":
    start = time.perf_counter()
    main()
    print(f"{time.perf_counter() - start:.0f} s", file=sys.stderr)
