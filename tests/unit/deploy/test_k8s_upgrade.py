"""`generate k8s` on overlays that release 0.2.0 wrote."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from support.cluster.pod_support import Object, generated, generated_by_0_2_0, named, of_kind, pods_of, render
from typer.testing import CliRunner, Result

import logcluster
from logcluster.cli.app import app

pytestmark = pytest.mark.medium

HOST = "LOGCLUSTER_LISTENERS_ADVERTISED_HOST"
VOTERS = "LOGCLUSTER_QUORUM_VOTERS"
OPTIONS = {"plain": ("--controllers", "3", "--storage-class", "fast"), "external": ("--external-domain", "a.example")}


@pytest.fixture(scope="module")
def originals(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("old")
    for name, options in OPTIONS.items():
        generated_by_0_2_0(directory / name, "--namespace", "streams", *options)
    return directory


@pytest.fixture
def plain(originals: Path, tmp_path: Path) -> Path:
    return shutil.copytree(originals / "plain", tmp_path / "overlay")


@pytest.fixture
def external(originals: Path, tmp_path: Path) -> Path:
    return shutil.copytree(originals / "external", tmp_path / "overlay")


def write(directory: Path, *options: str) -> Result:
    return CliRunner().invoke(app, ["generate", "k8s", str(directory), *options])


def addresses(objects: list[Object]) -> list[tuple[str, str]]:
    pods = [pod for found in of_kind(objects, "StatefulSet") for pod in pods_of(objects, found)]
    return [(pod.environment[HOST], pod.environment[VOTERS]) for pod in pods]


def immutable_fields(stateful_set: Object) -> list[object]:
    spec = stateful_set["spec"]
    claims = [(claim["metadata"], claim["spec"]) for claim in spec["volumeClaimTemplates"]]
    return [spec["selector"], spec["serviceName"], spec["podManagementPolicy"], claims]


def test_an_old_overlay_keeps_its_names_and_needs_no_new_rights(plain: Path) -> None:
    old = render(plain)
    result = write(plain)
    assert "--stable-addresses" in result.stderr
    assert "image logcluster:0.2.0 is older" in result.stderr
    new = render(plain)
    assert addresses(new) == addresses(old)
    assert {found["kind"] for found in new} - {found["kind"] for found in old} == {"Role", "RoleBinding"}
    assert (len(of_kind(new, "Service")), of_kind(new, "Secret")) == (2, of_kind(old, "Secret"))
    for before, after in zip(of_kind(old, "StatefulSet"), of_kind(new, "StatefulSet"), strict=True):
        assert immutable_fields(after) == immutable_fields(before)


def test_an_old_overlay_can_opt_in_to_stable_addresses(plain: Path) -> None:
    result = write(plain, "--stable-addresses", "--image", f"logcluster:{logcluster.__version__}")
    assert "*.streams.svc, logcluster-controller-100" in result.stderr
    assert "is older" not in result.stderr
    objects = render(generated(plain))
    assert addresses(objects)[0][1].startswith("100@logcluster-controller-100:7071,")
    assert len(of_kind(objects, "Service")) == 2 + 3 + 3


def test_old_external_access_stays_unchanged(external: Path) -> None:
    old = render(external)
    assert "--external none" in write(external).stderr
    new = render(generated(external, "--external", "loadbalancer"))
    assert addresses(new) == addresses(old)
    for name in ("logcluster-0-external", "logcluster-2-external"):
        assert named(new, "Service", name) == named(old, "Service", name)
    for direction in ("ingress", "egress"):
        before, after = (named(objects, "NetworkPolicy", "logcluster")["spec"][direction] for objects in (old, new))
        for rule in after:  # the AMQP, MQTT and SQS ports are newer
            if "ports" in rule:
                rule["ports"] = [port for port in rule["ports"] if port["port"] not in ("amqp", "mqtt", "sqs")]
        assert [rule for rule in before if rule not in after] == []
    assert "LOGCLUSTER_POD_EXTERNAL" not in pods_of(new, named(new, "StatefulSet", "logcluster"))[0].init_environment


@pytest.mark.parametrize(
    "options", ["--stable-addresses", "--external nodeport", "--external-anonymous", "--brokers-per-pod 2"]
)
def test_old_external_access_rules_out_other_addresses(external: Path, options: str) -> None:
    result = write(external, *options.split())
    assert result.exit_code == 1
    assert "--external none" in result.stderr


def test_old_external_access_is_removed_and_added_again(external: Path) -> None:
    assert "When all pods have restarted" in write(external, "--external", "none").stderr
    objects = render(external)
    assert addresses(objects)[0][0] == "logcluster-0.logcluster-headless.streams.svc"
    assert "0.0.0.0/0" in str(of_kind(objects, "NetworkPolicy")), "the old pods are reached through load balancers"
    objects = render(generated(external, "--external-domain", "a.example", "--stable-addresses"))
    assert "0.0.0.0/0" not in str(of_kind(objects, "NetworkPolicy"))
    assert named(objects, "Service", "logcluster-0-external")["spec"]["ports"][0]["targetPort"] == "ext-grpc"
    assert sorted(path.name for path in (external / "brokers").iterdir()) == ["kustomization.yaml", "nodes.yaml"]


def test_second_broker_keeps_replicas_apart_with_old_external_access(external: Path) -> None:
    with (generated(external) / "brokers" / "kustomization.yaml").open("r+") as file:
        text = file.read().replace("components: []", "components: [../components/second-broker]")
        file.seek(0)
        file.write(text)
    objects = render(external)
    pods = [pods_of(objects, named(objects, "StatefulSet", "logcluster"), container=number)[0] for number in range(2)]
    assert [pod.environment["LOGCLUSTER_NODE_MACHINE"] for pod in pods] == ["logcluster-0"] * 2


def test_components_that_the_user_copied_are_kept_and_still_work(originals: Path, external: Path) -> None:
    for name in ("tls", "second-broker"):
        shutil.copytree(originals / "release/deploy/k8s/components" / name, external / "components" / name)
    with (external / "kustomization.yaml").open("a") as file:
        file.write("components: [components/tls, components/second-broker]\n")
    certificates = of_kind(render(external), "Certificate")
    assert "components/tls/ was not generated" in write(external).stderr
    assert of_kind(render(external), "Certificate") == certificates
    assert "conflict with the component tls" in write(external, "--tls").stderr
    result = write(external, "--external", "none", "--stable-addresses")
    assert "conflict with the component second-broker" in result.stderr
