"""The `/healthz`, `/readyz` and `/metrics` pages of a long-running command."""

from __future__ import annotations

import socket
from abc import ABC, abstractmethod
from contextlib import AsyncExitStack
from http import HTTPStatus
from typing import Final

from logcluster.model.printable import printable
from logcluster.rpc.http import Answer, HttpEndpoint, Page

TEXT: Final = "text/plain; charset=utf-8"
METRICS: Final = "text/plain; version=0.0.4; charset=utf-8"


class HealthEndpoints(ABC):
    """Serves the pages from the state that a subclass reports."""

    @abstractmethod
    def health_problems(self) -> list[str]:
        """Why the process should be restarted."""

    @abstractmethod
    def readiness_problems(self) -> list[str]:
        """Why the process is not doing its work."""

    @abstractmethod
    def metrics(self) -> Answer:
        """The metrics in the text format of Prometheus."""

    async def serve(self, stack: AsyncExitStack, listener: socket.socket) -> None:
        """Serve the pages until the stack is closed."""
        pages: dict[str, Page] = {
            "/healthz": lambda: _verdict(self.health_problems()),
            "/readyz": lambda: _verdict(self.readiness_problems()),
            "/metrics": self.metrics,
        }
        endpoint = HttpEndpoint(pages, keep_alive=False)
        stack.push_async_callback(endpoint.stop)
        await endpoint.start_on(listener)


def _verdict(problems: list[str]) -> Answer:
    body = "".join(f"{printable(line)}\n" for line in problems or ["ok"]).encode()
    return HTTPStatus.SERVICE_UNAVAILABLE if problems else HTTPStatus.OK, TEXT, body
