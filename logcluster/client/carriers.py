"""Creates the network channels of a client, with one pool for each transport."""

from __future__ import annotations

from logcluster.client.connections import Carrier, ChannelSource
from logcluster.model.errors import InvalidConfig
from logcluster.model.tls import Tls
from logcluster.rpc.callers import program_name
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.credentials import Credentials
from logcluster.rpc.grpc_carrier import is_grpc_lost
from logcluster.rpc.lane.network import LaneOptions
from logcluster.rpc.tls import ClientTls
from logcluster.runtime.clock import Clock
from logcluster.runtime.threads import is_gevent_patched
from logcluster.runtime.turn_end import TurnEnd


def real_sources(
    *,
    clock: Clock,
    connect_timeout_ms: int,
    tls: Tls | None,
    identity: Credentials | None,
    turn_end: TurnEnd | None = None,
) -> dict[Carrier, ChannelSource]:
    """Make them; they connect at their first calls.

    Args:
        tls: None: plain text.
        identity: with what each connection proves who this is; None: it does not.
    """
    files = None if tls is None else ClientTls(tls)
    introduced = LaneOptions(client_id=program_name(), turn_end=turn_end)
    return {
        "lane": ChannelPool(
            clock=clock,
            transport="lane",
            ssl=None if files is None else files.context,
            connect_timeout_ms=connect_timeout_ms,
            options=introduced,
            identity=identity,
        ),
        "grpc": ChannelPool(
            clock=clock,
            transport="grpc",
            credentials=None if files is None else files.credentials(),
            options=introduced,
            identity=identity,
        ),
    }


def check_grpc_usable() -> None:
    """Refuse the gRPC transport in a process where its calls would hang.

    Raises:
        InvalidConfig: after a fork with open channels, or under gevent.
    """
    if is_grpc_lost():
        raise InvalidConfig(
            "gRPC cannot be used in this process: it was forked while its parent had open gRPC connections",
            hint='use `transport="lane"`, close gRPC clients before forking, or start processes with "spawn" or '
            '"forkserver"',
        )
    if is_gevent_patched():
        raise InvalidConfig("gRPC cannot be used in a process that gevent has patched", hint='use `transport="lane"`')
