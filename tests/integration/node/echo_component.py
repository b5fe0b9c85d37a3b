"""A complete component in one file: an RPC service, a TCP listener, a metric and a health check."""

import asyncio

import grpc

from logcluster.node.component import Component, Listener
from logcluster.node.metrics.node_sources import server_source

ECHO_METHOD = "/example.Echo/Echo"


class Echo(Component):
    """Responds with the cluster ID and the request, and records each step of its lifecycle in `steps`."""

    def __init__(self, context, *, port, steps):
        self.problems = []
        self._prefix = context.config.cluster.id.encode() + b":"
        self._port, self._steps = port, steps
        self._server = None
        self._connections = 0

    def add_services(self, server):
        async def echo(request, _context):
            return self._prefix + request

        service = grpc.method_handlers_generic_handler(
            "example.Echo", {"Echo": grpc.unary_unary_rpc_method_handler(echo)}
        )
        server.add_public(lambda handler, target: target.add_generic_rpc_handlers((handler,)), service)

    def add_metrics(self, metrics):
        metrics.add(server_source({"echo": self}))

    def statistics(self):
        return {"handlers_running": self._connections, "handlers_refused": 0, "incidents": 0}

    def listeners(self):
        return [Listener("echo_port", self._port, self._listen, self._stop_listening)]

    def health(self):
        return self.problems

    async def start(self):
        self._steps.append("start")

    def end_waits(self):
        self._steps.append("end_waits")

    async def close(self):
        self._steps.append("close")

    async def _listen(self, host, port):
        self._server = await asyncio.start_server(self._serve, host, port)
        self._steps.append("listen")

    async def _stop_listening(self, _grace_ms):
        self._server.close()
        self._steps.append("stop listening")

    async def _serve(self, reader, writer):
        self._connections += 1
        while line := await reader.readline():
            writer.write(self._prefix + line)
        self._connections -= 1
        writer.close()
