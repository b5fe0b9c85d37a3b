"""The component with a second broker on each machine: two containers that do not get in each other's way."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
from support.cluster.pod_support import K8S, STARTED, Pod, named, need_kubectl, of_kind, pods_of, render

from logcluster.config import load
from logcluster.config.node import NodeConfig


@pytest.fixture(scope="module", params=["three-node", "separate-controllers"])
def objects(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[dict[str, Any]]:
    need_kubectl()
    copy = tmp_path_factory.mktemp("cores") / "k8s"
    shutil.copytree(K8S, copy)
    folder = copy / "overlays" / "cores"
    folder.mkdir()
    (folder / "kustomization.yaml").write_text(
        f"resources: [../{request.param}]\nnamespace: logcluster\n"
        "components: [../../components/tls, ../../components/second-broker]\n"
    )
    return render(folder)


def told(pod: Pod, tmp_path: Path) -> NodeConfig:
    """What the broker of a container is told."""
    path = tmp_path / "node.toml"
    path.write_text(pod.files["/etc/logcluster"]["node.toml"])
    return load(path, environment=pod.environment | STARTED)


def test_every_object_is_valid(objects: list[dict[str, Any]]) -> None:
    for found in objects:
        if "cert-manager" not in found["apiVersion"] and "AdmissionPolicy" not in found["kind"]:
            kubernetes_validate.validate(found, "1.27", strict=True)


def test_each_container_is_a_broker_of_its_own_at_the_ports_it_declares(
    objects: list[dict[str, Any]], tmp_path: Path
) -> None:
    brokers = named(objects, "StatefulSet", "logcluster")
    assert len(brokers["spec"]["template"]["spec"]["containers"]) == 2
    seen = []
    for number in range(2):
        for pod in pods_of(objects, brokers, container=number):
            config = told(pod, tmp_path)
            assert config.each_process == (config,)
            seen.append((config.node.id, config.data.dir))
            declared = {port["name"].partition("-")[0]: port["containerPort"] for port in pod.container["ports"]}
            listeners = config.listeners
            assert declared == {
                "grpc": listeners.grpc_port,
                "lane": listeners.lane_port,
                "http": listeners.http_port,
                "kafka": listeners.kafka_port,
                "amqp": listeners.amqp_port,
                "mqtt": listeners.mqtt_port,
                "sqs": listeners.sqs_port,
            }
            names = {port["name"] for port in pod.container["ports"]}
            for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
                assert pod.container[probe]["httpGet"]["port"] in names
            assert config.tls.is_on, "both containers have what other components add"
            assert config.node.machine == pod.name, "replicas stay in different pods"
    assert len(set(seen)) == len(seen) == len({node_id for node_id, _ in seen})


def test_whoever_may_reach_one_broker_may_reach_the_other(objects: list[dict[str, Any]]) -> None:
    (policy,) = of_kind(objects, "NetworkPolicy")
    for rule in (*policy["spec"]["ingress"], policy["spec"]["egress"][0]):
        names = {port["port"] for port in rule["ports"]}
        first = {name for name in names if not name.endswith("-1")}
        assert names == first | {f"{name}-1" for name in first}
