"""The console's application on a simulated cluster."""

from __future__ import annotations

import asyncio
from unittest import mock

import httpx

from logcluster.apps.console.access.viewer import Viewer
from logcluster.apps.console.app import create_app
from logcluster.apps.console.options import ConsoleOptions
from logcluster.client.client import Client
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.rpc.credentials import PasswordCredentials
from support.sim.relays import Relays
from support.sim.teams import SETTINGS


def client_of(cluster, user=None, password=None):
    process = cluster.world.driver
    identity = user and PasswordCredentials(user, password)
    pool = ChannelPool(clock=process.clock, network=process.network, identity=identity)
    endpoints = [node.client_endpoint for node in cluster.nodes.values()]
    generator = process.entropy.stream(str(user))
    return Client(endpoints, sources={"lane": pool, "grpc": pool}, clock=process.clock, generator=generator)


def with_console(visitor_of, *, brokers=1, is_read_only=False):
    """Turn a coroutine function into a test. It gets the cluster, and what `visitor_of` makes of an HTTP transport."""

    def decorate(script):
        async def main(cluster):
            world = cluster.world

            def connect(credentials):
                return client_of(cluster, **credentials), None

            app = create_app(connect, ConsoleOptions(is_read_only=is_read_only), clock=world.driver.clock)
            inbox, outbox = asyncio.Queue(), asyncio.Queue()
            lifespan = asyncio.create_task(app({"type": "lifespan"}, inbox.get, outbox.put))
            await inbox.put({"type": "lifespan.startup"})
            await outbox.get()
            try:
                await script(cluster, visitor_of(httpx.ASGITransport(app)))
            finally:
                await inbox.put({"type": "lifespan.shutdown"})
                await lifespan

        def test(tmp_path):
            make_secret_file(tmp_path / "secret")
            settings = {**SETTINGS, "security.secret_file": str(tmp_path / "secret")}
            with mock.patch.object(Viewer, "start_monitor"):
                Relays(brokers=brokers, settings=settings).run(main)

        return test

    return decorate
