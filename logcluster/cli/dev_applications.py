"""Runs the applications of a local cluster for `logcluster dev`. One that fails to start only causes a warning."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from typing import TYPE_CHECKING

from logcluster.cli.output import note
from logcluster.model.errors import InvalidConfig, InvalidRequest, LogClusterError, NotReady

if TYPE_CHECKING:
    from logcluster.testing.devcluster.applications import Application
    from logcluster.testing.devcluster.state import DevCluster


def spawn_applications(cluster: DevCluster, names: list[str], *, ends_with_caller: bool) -> None:
    """Start the applications without waiting, so that they load while the brokers do."""
    for name in names:
        try:
            cluster.applications[name].spawn(
                _options(cluster, name), note=cluster.save, ends_with_caller=ends_with_caller
            )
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


def _options(cluster: DevCluster, name: str) -> list[str]:
    from logcluster.testing.devcluster.applications import client_options

    # The registry must keep working when the first user is created. The console acts as its visitors.
    options = client_options(cluster.processes.members, cluster.overrides, as_node=name == "registry")
    registry = cluster.applications["registry"]
    # If the registry did not start, its port may belong to a stranger, who must not get the visitors' passwords.
    if name == "console" and registry.is_running:
        options += ["--registry-url", registry.plan.url]
    return options


def _warn(cluster: DevCluster, application: Application, error: LogClusterError) -> None:
    name = application.plan.name
    options = shlex.join(_options(cluster, name))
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


def listener_lines(cluster: DevCluster) -> list[str]:
    """Return the lines with the URLs for AMQP, MQTT and SQS clients, if a broker has such a listener."""
    urls = {"AMQP": cluster.processes.amqp_urls, "MQTT": cluster.processes.mqtt_urls, "SQS": cluster.processes.sqs_urls}
    return [f"{protocol} clients: {' '.join(found)}" for protocol, found in urls.items() if found]


def warn_of_taken_ports(cluster: DevCluster) -> None:
    """Report the brokers that were just started without their AMQP, MQTT or SQS listener."""
    for (node_id, protocol), port in cluster.processes.taken_ports.items():
        note(f"warning: broker {node_id} has no {protocol.upper()} listener, because another process uses port {port}")
