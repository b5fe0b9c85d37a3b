"""Reports what a running follower does: on standard error, and over HTTP."""

from __future__ import annotations

from contextlib import AsyncExitStack
from http import HTTPStatus

from logcluster.apps.standby import Status
from logcluster.cli.backup import warn
from logcluster.cli.health_endpoints import METRICS, HealthEndpoints
from logcluster.cli.output import note
from logcluster.rpc.http import Answer
from logcluster.runtime.clock import SystemClock


class FollowerWatch(HealthEndpoints):
    """Knows the follower's latest status."""

    def __init__(self) -> None:
        self._status = Status(state="none")

    async def listen(self, stack: AsyncExitStack, host: str, port: int) -> None:
        """Serve the endpoints until the stack is closed."""
        from logcluster.cli.web_server import listen

        listener = stack.enter_context(listen(host, port, hint="choose another with --http-host or --http-port"))
        await self.serve(stack, listener)
        note("health and metrics are on {}, port {}".format(*listener.getsockname()))

    def on_status(self, status: Status) -> None:
        """Take the next status, and print what has changed."""
        before, self._status = self._status, status
        if status.state != before.state and status.problem is None:
            note(f"{status.state} cluster {status.source_id}")
        warn([warning for warning in status.warnings if warning not in before.warnings])

    def health_problems(self) -> list[str]:
        """None: the follower exits if waiting cannot help it."""
        return []

    def readiness_problems(self) -> list[str]:
        status = self._status
        if status.problem is not None:
            return [status.problem.message]
        return ["the first copy is not complete"] if status.cut_time_ms is None else []

    def metrics(self) -> Answer:
        status = self._status
        gauges = [
            ("advancing", "1 if nothing holds the follower up.", float(status.problem is None)),
            ("lag_records", "Offsets that the standby is known to lack.", float(status.lag_records)),
        ]
        if status.cut_time_ms is not None:
            lag_s = max(0, SystemClock().now_ms() - status.cut_time_ms) / 1000
            gauges.append(("lag_seconds", "Age of the newest complete cut of the source.", lag_s))
        lines = [
            f"# HELP {name} {text}\n# TYPE {name} gauge\n{name} {value}\n"
            for suffix, text, value in gauges
            for name in [f"logcluster_standby_follower_{suffix}"]
        ]
        return HTTPStatus.OK, METRICS, "".join(lines).encode()
