"""The HTTP endpoints of a worker: `/healthz`, `/readyz` and `/metrics`."""

from __future__ import annotations

from http import HTTPStatus

from logcluster.apps.worker.status import health_problems, readiness_problems
from logcluster.cli.health_endpoints import METRICS, HealthEndpoints
from logcluster.cli.worker.supervisor import Supervisor
from logcluster.rpc.http import Answer


class Endpoints(HealthEndpoints):
    """Answers from what the supervisor knows."""

    def __init__(self, supervisor: Supervisor, *, group: str) -> None:
        self._supervisor = supervisor
        self._group = group

    def health_problems(self) -> list[str]:
        return health_problems(self._supervisor.views)

    def readiness_problems(self) -> list[str]:
        supervisor = self._supervisor
        return readiness_problems(supervisor.views, is_stopping=supervisor.is_stopping) + supervisor.crashing_records

    def metrics(self) -> Answer:
        from logcluster.cli.worker.metrics import exposition

        supervisor = self._supervisor
        body = exposition(self._group, supervisor.views, supervisor.counts, supervisor.restart_counts)
        return HTTPStatus.OK, METRICS, body
