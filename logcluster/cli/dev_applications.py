"""Runs the applications of a local cluster for `logcluster dev`. One that fails to start only causes a warning."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from typing import TYPE_CHECKING

from logcluster.cli.output import note
from logcluster.model.errors import InvalidConfig, InvalidRequest, LogClusterError, NotReady

if TYPE_CHECKING:
    from logcluster.devcluster.applications import Application
    from logcluster.devcluster.state import DevCluster


def spawn_applications(cluster: DevCluster, names: list[str], *, ends_with_caller: bool) -> None:
    """Start the applications without waiting, so that they load while the brokers do."""
    from logcluster.devcluster.applications import client_options

    for name in names:
        try:
            options = client_options(cluster.processes.members, cluster.overrides)
            cluster.applications[name].spawn(options, note=cluster.save, ends_with_caller=ends_with_caller)
        except InvalidConfig:
            return  # the brokers fail too, and report it
        except InvalidRequest as error:
            _warn(cluster, cluster.applications[name], error)


async def await_applications(cluster: DevCluster, *, timeout_ms: int, is_stopping: Callable[[], bool]) -> None:
    """Wait until each application that was started answers, or else stop it."""
    for application in cluster.applications.values():
        if application.identity is not None:
            try:
                await application.wait_ready(timeout_ms=timeout_ms, is_stopping=is_stopping)
            except NotReady as error:
                await application.stop()
                cluster.save()
                _warn(cluster, application, error)


def _warn(cluster: DevCluster, application: Application, error: LogClusterError) -> None:
    from logcluster.devcluster.applications import client_options

    name = application.plan.name
    options = shlex.join(client_options(cluster.processes.members, cluster.overrides))
    note(f"warning: continuing without the {name}: {error.message}")
    note(f"to start it yourself: logcluster {name} --port 0 {options}")


def application_urls(cluster: DevCluster) -> dict[str, str | None]:
    """Return the JSON fields with the applications' addresses. One that does not run has None."""
    return {f"{name}_url": one.plan.url if one.is_running else None for name, one in cluster.applications.items()}


def application_lines(cluster: DevCluster) -> list[str]:
    """Return a line for each application that was started."""
    return [
        f"{name}: {one.plan.url if one.is_running else f'stopped; see {one.plan.log_path}'}"
        for name, one in cluster.applications.items()
        if one.identity is not None
    ]
