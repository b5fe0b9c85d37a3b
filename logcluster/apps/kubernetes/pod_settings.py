"""Derives a pod's addresses and rack from its Services and its Node. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from logcluster.model.errors import InvalidConfig

if TYPE_CHECKING:
    from logcluster.apps.kubernetes.api import Resource

CONTROLLER_FIRST: Final = 100
"""The manifests number dedicated controllers from here, and broker pods below."""
LOAD_BALANCER: Final = "LoadBalancer"
NODE_PORT: Final = "NodePort"
POD_NAME_LABEL: Final = "statefulset.kubernetes.io/pod-name"
POD_INDEX_LABEL: Final = "apps.kubernetes.io/pod-index"
_REGENERATE: Final = "apply the Services of the Helm chart or of `logcluster generate k8s` again"


def why_not_stable(pod: str, service: Resource | None) -> str:
    """Return why the Service with the pod's name gives it no stable internal address; empty if it does."""
    if service is None:
        return f"there is no Service {pod}"
    spec = service["spec"]
    if spec.get("type", "ClusterIP") != "ClusterIP":
        return f"the Service {pod} has the type {spec['type']}, not ClusterIP"
    if spec.get("clusterIP") == "None":
        return f"the Service {pod} is headless"
    selector = spec.get("selector") or {}
    if selector.get(POD_NAME_LABEL) != pod and selector.get(POD_INDEX_LABEL) != pod.rpartition("-")[2]:
        return f"the Service {pod} does not select only this pod"
    return ""


def external_ports(service: Resource, kind: str) -> dict[str, int]:
    """Return the settings for the ports at which clients outside the cluster reach the pod.

    Raises:
        InvalidConfig: the Service lacks the gRPC or lane port, or has no node ports although they are needed.
    """
    name, field = service["metadata"]["name"], "nodePort" if kind == NODE_PORT else "port"
    ports = {port.get("name"): port.get(field) for port in service["spec"].get("ports") or ()}
    for required in ("grpc", "lane"):
        if not ports.get(required):
            raise InvalidConfig(f"the Service {name} has no {field} named {required}", hint=_REGENERATE)
    return {f"external.advertised_{one}_port": ports[one] for one in ("grpc", "lane", "kafka") if ports.get(one)}


def load_balancer_host(service: Resource) -> str:
    """Return the host name or else the IP address of a Service's load balancer; empty if it has none yet.

    Raises:
        InvalidConfig: the Service will never get one.
    """
    if (kind := service["spec"].get("type")) != LOAD_BALANCER:
        raise InvalidConfig(
            f"the Service {service['metadata']['name']} has the type {kind}, not {LOAD_BALANCER}", hint=_REGENERATE
        )
    ingress = service.get("status", {}).get("loadBalancer", {}).get("ingress") or ()
    return next((one[field] for field in ("hostname", "ip") for one in ingress if one.get(field)), "")


def node_host(node: Resource) -> str:
    """Return the external or else the internal IP address of a Node; empty if it has neither."""
    addresses = node.get("status", {}).get("addresses") or ()
    kinds = ("ExternalIP", "InternalIP")
    return next((one["address"] for kind in kinds for one in addresses if one["type"] == kind), "")


def to_toml(settings: Mapping[str, str | int]) -> str:
    """Return the overrides file for settings that are named `section.key`."""
    lines = [f"{name} = {json.dumps(value, ensure_ascii=False)}" for name, value in settings.items()]
    return "\n".join(["# Written by `logcluster kubernetes init` when this pod started.", *lines, ""])
