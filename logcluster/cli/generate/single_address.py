"""The external access of overlays from version 0.2.0, in which a broker has one address for all purposes.

The brokers of such a cluster replicate through their load balancers, so these files must not change while it runs.
"""

from __future__ import annotations

from typing import Final

from logcluster.cli.generate.answers import Answers
from logcluster.cli.generate.yaml_text import yaml_documents, yaml_text

ADVERTISED_POSITION: Final = "/spec/template/spec/containers/0/env/3"
ADVERTISED_VARIABLE: Final = "LOGCLUSTER_LISTENERS_ADVERTISED_HOST"
CLIENT_PORTS: Final = {"grpc": 7070, "lane": 7071, "kafka": 9092}
LABELS: Final = {"app.kubernetes.io/name": "logcluster"}


def single_address_files(answers: Answers) -> dict[str, str]:
    """Return the Services and patches, by path."""
    ports = [{"name": name, "port": port, "targetPort": name} for name, port in CLIENT_PORTS.items()]
    services = [
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {
                "name": f"{pod}-external",
                "labels": LABELS,
                "annotations": {"external-dns.alpha.kubernetes.io/hostname": f"{pod}.{answers.external_domain}"},
            },
            "spec": {
                "type": "LoadBalancer",
                "externalTrafficPolicy": "Local",
                "publishNotReadyAddresses": True,
                "selector": {**LABELS, "statefulset.kubernetes.io/pod-name": pod},
                "ports": ports,
            },
        }
        for pod in (f"logcluster-{number}" for number in range(answers.brokers))
    ]
    advertised = [
        {"op": "test", "path": f"{ADVERTISED_POSITION}/name", "value": ADVERTISED_VARIABLE},
        {"op": "replace", "path": f"{ADVERTISED_POSITION}/value", "value": f"$(POD_NAME).{answers.external_domain}"},
    ]
    client_ports = [{"port": name} for name in CLIENT_PORTS]
    policy = [
        {"op": "add", "path": "/spec/ingress/-",
         "value": {"from": [{"ipBlock": {"cidr": "0.0.0.0/0"}}], "ports": client_ports}},
        {"op": "add", "path": "/spec/egress/-", "value": {"ports": [{"port": 7070}, {"port": 7071}]}},
    ]  # fmt: skip
    return {
        "brokers/external.yaml": yaml_documents(services),
        "brokers/advertised-host.yaml": yaml_text(advertised),
        "brokers/network-policy.yaml": yaml_text(policy),
    }
