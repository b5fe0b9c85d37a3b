"""The chart's `tiering` values."""

import pytest
from support.helm_chart import complaint_about, of_kind, render

from logcluster import config

STORE = {"url": "s3://logs/tiered", "credentialsSecret": "keys"}


def egress_ports(objects):
    rules = of_kind(objects, "NetworkPolicy")["logcluster"]["spec"]["egress"]
    return [port["port"] for port in rules[-1]["ports"]]


def test_only_brokers_get_the_credentials_of_the_store():
    tiering = STORE | {"endpoint": "http://s3.storage.svc:9000/", "env": {"AWS_REGION": "eu-west-1"}}
    objects = render({"tiering": tiering, "controllers": {"dedicated": True}})
    variables = of_kind(objects, "ConfigMap")["logcluster-environment"]["data"]
    section = config.examine(None, environment=variables).config.tiering
    assert (section.url, section.endpoint, variables["AWS_REGION"]) == (STORE["url"], tiering["endpoint"], "eu-west-1")
    assert [
        name
        for name, found in of_kind(objects, "StatefulSet").items()
        if {"secretRef": {"name": "keys"}} in found["spec"]["template"]["spec"]["containers"][0]["envFrom"]
    ] == ["logcluster"]
    assert egress_ports(objects) == [9000, 443]


def test_a_cloud_identity_replaces_the_secret_of_the_store():
    annotations = {"iam.gke.io/gcp-service-account": "logs@example.iam.gserviceaccount.com"}
    tiering = {"url": "gs://logs", "serviceAccountAnnotations": annotations, "instanceCredentials": True}
    objects = render({"tiering": tiering})
    assert of_kind(objects, "ServiceAccount")["logcluster"]["metadata"]["annotations"] == annotations
    variables = of_kind(objects, "ConfigMap")["logcluster-environment"]["data"]
    assert config.examine(None, environment=variables).config.tiering.instance_credentials
    assert egress_ports(objects) == [443]


def test_reused_values_without_a_tiering_section_render():
    assert "TIERING" not in str(render({"tiering": None}))


@pytest.mark.parametrize(
    ("tiering", "text"),
    [
        ({"url": "s3://logs"}, "requires credentials"),
        ({"credentialsSecret": "keys"}, "no effect without tiering.url"),
        (STORE | {"url": "file:///data"}, "url"),
        (STORE | {"env": {"AWS_SECRET_ACCESS_KEY": "dummy"}}, "into tiering.credentialsSecret"),
    ],
)
def test_incomplete_or_unsafe_tiering_values_are_rejected(tiering, text):
    assert text in complaint_about({"tiering": tiering})
