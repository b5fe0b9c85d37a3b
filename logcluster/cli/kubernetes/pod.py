"""The work of `kubernetes init`: asks the API about this pod, and writes the overrides file."""

from __future__ import annotations

from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Final

from logcluster.apps.kubernetes import pod_settings
from logcluster.apps.kubernetes.api import ApiFailed, KubernetesApi, Resource
from logcluster.apps.kubernetes.pod_settings import LOAD_BALANCER, NODE_PORT
from logcluster.cli.command import CommandFailed, ExitCode
from logcluster.cli.output import note
from logcluster.runtime.clock import SystemClock, block_ms
from logcluster.runtime.files import write_whole

POLL_MS: Final = 2_000
REPORT_INTERVAL_MS: Final = 30_000
_GIVE_HOST: Final = "give the host with --external-host or LOGCLUSTER_POD_EXTERNAL_HOST"


@dataclass(frozen=True, slots=True, kw_only=True)
class Pod:
    """The options of `kubernetes init` that describe the pod. Empty means not given."""

    name: str
    node: str
    zone_label: str
    external: str
    external_host: str

    def __post_init__(self) -> None:
        if not self.name:
            raise CommandFailed("the name of the pod is not known", hint="set POD_NAME to the field metadata.name")
        if self.external not in ("", LOAD_BALANCER, NODE_PORT):
            raise CommandFailed(
                f"the type of external access must be {LOAD_BALANCER} or {NODE_PORT}, not {self.external!r}",
                hint="correct --external or LOGCLUSTER_POD_EXTERNAL",
            )
        if not self.node and (self.zone_label or self.needs_node_address):
            raise CommandFailed("the name of the Node is not known", hint="set NODE_NAME to the field spec.nodeName")

    @property
    def needs_node_address(self) -> bool:
        """Whether outside clients connect to the address of the Node."""
        return self.external == NODE_PORT and not self.external_host


def write_overrides(api: KubernetesApi, pod: Pod, path: Path, timeout_ms: int) -> dict[str, str | int] | None:
    """Write the pod's settings and return them, or None if the API failed and an earlier file was kept."""
    found: dict[str, str | int] = {}
    try:
        if reason := pod_settings.why_not_stable(pod.name, api.service(pod.name)):
            note(f"{reason}, so the broker advertises its configured host, whose address changes with the pod")
        else:
            found["listeners.advertised_host"] = f"{pod.name}.{api.namespace}.svc"
        if pod.zone_label and (zone := _zone(api, pod)):
            found["node.rack"] = zone
        if pod.external:
            found |= _external(api, pod, timeout_ms)
    except ApiFailed as error:
        if path.exists():
            note(f"warning: {error.message}; using the settings from the previous start of this pod")
            return None
        if pod.external:
            raise CommandFailed(f"cannot find the external address: {error.message}", hint=error.hint) from error
        note(f"warning: {error.message}; starting without the remaining settings. To fix this, {error.hint}")
    path.parent.mkdir(parents=True, exist_ok=True)
    write_whole(path, pod_settings.to_toml(found))
    return found


def _zone(api: KubernetesApi, pod: Pod) -> str:
    try:
        node = api.node(pod.node)
    except ApiFailed as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        note(f"warning: node.rack is not set, because the service account may not get the Node {pod.node}")
        return ""
    zone: str = ((node or {}).get("metadata", {}).get("labels") or {}).get(pod.zone_label, "")
    if not zone:
        note(f"warning: node.rack is not set, because the Node {pod.node} has no label {pod.zone_label}")
    return zone


def _external(api: KubernetesApi, pod: Pod, timeout_ms: int) -> dict[str, str | int]:
    service = _external_service(api, pod)
    ports = pod_settings.external_ports(service, pod.external)
    if pod.needs_node_address:
        host = pod_settings.node_host(api.node(pod.node) or {})
        if not host:
            raise CommandFailed(f"the Node {pod.node} has no ExternalIP or InternalIP address", hint=_GIVE_HOST)
    else:
        host = pod.external_host or _wait_for_load_balancer(api, pod, service, timeout_ms)
    return {"external.host": host, **ports}


def _external_service(api: KubernetesApi, pod: Pod) -> Resource:
    service = api.service(f"{pod.name}-external")
    if service is None:
        raise CommandFailed(
            f"there is no Service {pod.name}-external, so outside clients could not reach this broker",
            exit_code=ExitCode.NOT_FOUND,
            hint="scale with Helm or `logcluster generate k8s`, which also create each pod's Services",
        )
    return service


def _wait_for_load_balancer(api: KubernetesApi, pod: Pod, service: Resource, timeout_ms: int) -> str:
    clock = SystemClock()
    report_ms = clock.monotonic_ms()
    deadline_ms = report_ms + timeout_ms
    while not (host := pod_settings.load_balancer_host(service)):
        now_ms = clock.monotonic_ms()
        if now_ms >= deadline_ms:
            raise CommandFailed(
                f"the Service {pod.name}-external got no load balancer address within {timeout_ms / 1000:g} s",
                exit_code=ExitCode.TIMEOUT,
                hint=f"see `kubectl --namespace {api.namespace} describe service {pod.name}-external`; if the cluster "
                f"has no load balancers, use {NODE_PORT}",
            )
        if now_ms >= report_ms:
            note(f"waiting for the load balancer of the Service {pod.name}-external")
            report_ms = now_ms + REPORT_INTERVAL_MS
        block_ms(min(POLL_MS, deadline_ms - now_ms))
        service = _external_service(api, pod)
    return host
