"""The settings, credentials and errors of buckets. Requests go only to a loopback server that rejects them."""

import json
import re
import sys
import traceback

import pytest
from support.object_stores import listed, parts_of
from support.s3 import use_dummy_keys
from typer.testing import CliRunner

from chaos.object_store import FaultProxy
from logcluster import config
from logcluster.cli.app import app
from logcluster.model.errors import InvalidConfig, RemoteStorageUnavailable
from logcluster.objects.credentials import find_credentials
from logcluster.objects.opening import open_object_store

NODE = ["cluster.id=test", "node.id=0", 'quorum.voters=["0@127.0.0.1:7071"]']
TOKEN = "dummy-token"
GOOGLE_KEY = json.dumps({"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": True})


@pytest.fixture(scope="module")
def server():
    with FaultProxy() as running:
        yield running


@pytest.fixture(autouse=True)
def environment(monkeypatch, server):
    use_dummy_keys(monkeypatch, server.endpoint)
    monkeypatch.setenv("AWS_SESSION_TOKEN", TOKEN)
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_NAME", "dummy")
    monkeypatch.setenv("AZURE_STORAGE_SAS_TOKEN", f"sv=1&sig={TOKEN}")
    monkeypatch.setenv("GOOGLE_SERVICE_ACCOUNT_KEY", GOOGLE_KEY)


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        (["tiering.url=/var/lib/tiered"], "tiering.url is not"),
        (["tiering.url=file://relative"], "tiering.url is not"),
        (["tiering.url=file:///a%00"], "tiering.url is not"),
        (["tiering.url=s3://b/../p"], "tiering.url is not"),
        ([f"tiering.url=s3://key:{TOKEN}@b/p"], "tiering.url is not"),
        ([f"tiering.url=az://c/p?sig={TOKEN}"], "tiering.url is not"),
        (["tiering.url=file:///a", "tiering.endpoint=http://127.0.0.1"], "does not name a bucket"),
        (["tiering.url=s3://b", f"tiering.endpoint=http://key:{TOKEN}@127.0.0.1"], "without credentials"),
    ],
)
def test_an_invalid_store_is_refused_without_repeating_its_url(settings, text):
    with pytest.raises(InvalidConfig, match=text) as caught:
        config.load(None, [*NODE, "data.dir=data", *settings])
    assert TOKEN not in str(caught.value)


@pytest.mark.parametrize(
    ("scheme", "variables"),
    [
        ("s3", {"AWS_ROLE_ARN": "role"}),
        ("gs", {"AWS_EC2_METADATA_DISABLED": "false"}),
        ("az", {"AZURE_STORAGE_ACCOUNT_NAME": "dummy", "AZURE_CLIENT_ID": "id", "AZURE_TENANT_ID": "id"}),
    ],
)
def test_the_metadata_service_is_used_only_on_request(scheme, variables):
    with pytest.raises(InvalidConfig, match="credentials: "):
        find_credentials(scheme, variables, instance_credentials=False, instance_hint="")
    assert set(find_credentials(scheme, variables, instance_credentials=True, instance_hint="")) <= {"account_name"}


def test_half_a_key_pair_does_not_fall_back_to_a_role():
    with pytest.raises(InvalidConfig, match="AWS_SECRET_ACCESS_KEY must be set"):
        find_credentials("s3", {"AWS_ACCESS_KEY_ID": "dummy"}, instance_credentials=True, instance_hint="")


def test_serve_check_reports_a_store_that_cannot_be_opened(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "obstore", None)
    settings = [f"--set={setting}" for setting in (*NODE, f"data.dir={tmp_path}", "tiering.url=s3://b/p")]
    result = CliRunner().invoke(app, ["serve", "--check", *settings])
    assert result.exit_code == 2
    assert "requires the obstore package" in result.output and "logcluster[server]" in result.output


def test_an_invalid_key_is_not_shown(monkeypatch, server):
    monkeypatch.setenv("GOOGLE_SERVICE_ACCOUNT_KEY", json.dumps(TOKEN))
    with pytest.raises(InvalidConfig, match=r"GOOGLE_\* variables is invalid") as caught:
        open_object_store("gs://b/p", endpoint=server.endpoint)
    assert TOKEN not in "".join(traceback.format_exception(caught.value))


async def test_the_hint_for_a_missing_bucket_warns_against_replacing_it(server):
    server.fail((404, "NoSuchBucket"))
    store = open_object_store("s3://b/p", endpoint=server.endpoint)
    with pytest.raises(RemoteStorageUnavailable) as raised:
        await store.get("x")
    assert "only if the cluster has never uploaded to it" in raised.value.hint
    await store.close()


@pytest.mark.parametrize(
    ("scheme", "fault", "text"),
    [
        ("s3", (403, "AccessDenied"), r"denied access \(403 AccessDenied\)"),
        ("s3", (404, "NoSuchBucket"), r"bucket 'b' does not exist .*\(404 NoSuchBucket\)"),
        ("s3", (400, "ExpiredToken"), r"expired \(400 ExpiredToken\) renew the AWS_\* credentials"),
        ("s3", (400, "InvalidToken"), r"denied access \(400 InvalidToken\)"),
        ("s3", (400, "KMS.DisabledException"), r"400 KMS\.DisabledException .* settings of the bucket"),
        ("s3", (403, "RequestTimeTooSkewed"), r"\(403 RequestTimeTooSkewed\) correct the clock"),
        ("gs", (403, "AccessDenied"), r"denied access .* GOOGLE_\*"),
        ("gs", (404, "NoSuchBucket"), "bucket 'b' does not exist"),
        ("az", (403, "AuthenticationFailed"), r"denied access .* AZURE_\*"),
        ("az", (404, "ContainerNotFound"), "bucket 'b' does not exist"),
    ],
)
async def test_a_refusal_is_explained_without_the_response(server, scheme, fault, text):
    server.fail(fault)
    store = open_object_store(f"{scheme}://b/p", endpoint=server.endpoint)
    for work in (
        store.put("a/x", parts_of(b"x")),
        store.put("a/x", parts_of(bytes(6 << 20))),
        store.get("a/x"),
        store.get_range("a/x", 0, 1),
        listed(store.names("a")),
        listed(store.folders("a")),
        store.delete(["a/x"]),
    ):
        with pytest.raises(RemoteStorageUnavailable) as caught:
            await work
        assert re.search(text, f"{caught.value.message} {caught.value.hint}")
        assert TOKEN not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize(("fault", "text"), [((503, "SlowDown"), "with 503 SlowDown"), ("down", "no valid response")])
async def test_a_failing_request_is_retried_only_twice(server, fault, text):
    server.fail(fault, only="retried")
    with pytest.raises(RemoteStorageUnavailable, match=text):
        await open_object_store("s3://b/p", endpoint=server.endpoint).get("retried")
    assert 1 <= server.failed_count <= 3


async def test_deletion_continues_after_objects_that_are_reported_missing(server):
    server.fail((404, "NoSuchKey"))
    await open_object_store("gs://b", endpoint=server.endpoint).delete([f"x{number}" for number in range(40)])
    assert set(server.requests) >= {f"DELETE /b/x{number}" for number in range(40)}
