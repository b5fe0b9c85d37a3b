"""Access keys in running clusters: their use, their life, and where their secrets must not appear."""

from __future__ import annotations

import asyncio
import json
import re
import tarfile
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import boto3
import httpx
import pytest
from botocore.auth import SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from mns.account import Account
from mns.queue import Message, QueueMeta
from support.cluster.certificate_files import Files
from support.job_workers import eventually
from support.mns_sdk import refused
from typer.testing import CliRunner

import logcluster.sync
from logcluster import Acl, AclOperation, NewAccessKey, QuotaKey, ResourceType
from logcluster.apps.standby import ClusterSource, FollowOptions, follow, read_status
from logcluster.cli.app import app
from logcluster.model.caller import NODE_USER
from logcluster.model.errors import ClusterAuthorizationFailed
from logcluster.rpc.cluster_secret import new_secret
from logcluster.testing import Cluster

pytestmark = pytest.mark.cluster

PASSWORD = "a password for tests"


@pytest.fixture
def sqs() -> Iterator[Callable[..., Any]]:
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")

        def client(url: str, key: NewAccessKey, **options: Any) -> Any:
            session = boto3.Session(key.key_id, key.secret, region_name="eu-west-1")
            config = Config(proxies={})
            return stack.enter_context(closing(session.client("sqs", endpoint_url=url, config=config, **options)))

        yield client


def outcome(call: Callable[..., Any], **parameters: Any) -> str:
    try:
        call(**parameters)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return "ok"


def as_node(cluster: Any, **options: Any) -> Any:
    secret_file = str(cluster.node(0).secret_path)
    return logcluster.sync.connect(cluster.bootstrap, user=NODE_USER, password_file=secret_file, **options)


def run(cluster: Any, *arguments: object, exit_code: int = 0) -> str:
    login = ["--bootstrap", cluster.bootstrap, "--user", NODE_USER, "--password-file", cluster.node(0).secret_path]
    result = CliRunner().invoke(app, list(map(str, [*login, *arguments])))
    assert result.exit_code == exit_code, f"{result.output}{result.exception!r}"
    return result.stdout


def first_key(cluster: Any) -> NewAccessKey:
    with as_node(cluster) as client:
        client.admin.create_user("root")
    created = json.loads(run(cluster, "user", "key", "create", "root", "-o", "json"))
    return NewAccessKey(key_id=created["key_id"], secret=created["secret"])


def restart_with(cluster: Any, *secrets: str) -> None:
    cluster.stop(0)
    cluster.node(0).secret_path.write_text("\n".join(secrets))
    done_before = cluster.logs(0).count("access_keys_resealed")
    cluster.start(0)
    if len(secrets) > 1:
        eventually(lambda: cluster.logs(0).count("access_keys_resealed") > done_before)


@pytest.mark.long
def test_a_standby_reports_keys_that_it_cannot_decrypt_and_keeps_those_that_it_has_resealed(sqs):
    with Cluster.sync(1) as primary, Cluster.sync(1) as standby:
        key = first_key(primary)
        run(primary, "topic", "create", "orders")
        own, source = (one.node(0).secret_path.read_text().strip() for one in (standby, primary))
        with as_node(standby) as client:
            client.admin.create_user("operator", PASSWORD, superuser=True)

        async def warnings():
            login = {"user": NODE_USER, "password_file": str(primary.node(0).secret_path)}
            async with (
                logcluster.connect(primary.bootstrap, **login) as first,
                logcluster.connect(standby.bootstrap, user="operator", password=PASSWORD) as second,
            ):
                options = FollowOptions()
                await follow(second, ClusterSource(first, options, standby_id=second.cluster_id), options, once=True)
                return " ".join((await read_status(second)).warnings)

        assert "do not work here" in asyncio.run(warnings())
        restart_with(standby, own, source)
        restart_with(standby, own)
        assert "do not work here" not in asyncio.run(warnings())
        assert outcome(sqs(standby.sqs_urls[0], key).list_queues) == "ok"


def test_the_secret_of_an_access_key_is_shown_once_and_stored_nowhere(tmp_path: Path, sqs: Callable[..., Any]) -> None:
    with Cluster.sync(1, settings={"log": {"level": "debug"}}) as cluster:
        key, node = first_key(cluster), cluster.node(0)
        assert outcome(sqs(cluster.sqs_urls[0], key).list_queues) == "ok"
        swapped = NewAccessKey(key_id=key.secret, secret=key.key_id)
        assert outcome(sqs(cluster.sqs_urls[0], swapped).list_queues) == "InvalidClientTokenId"
        run(cluster, "user", "key", "delete", "root", key.secret, "--yes", exit_code=1)
        run(cluster, "user", "key", "delete", "nobody", key.secret, "--yes", exit_code=3)
        run(cluster, "backup", "create", tmp_path / "backup")
        run(cluster, "debug", "bundle", "--log", node.log_path, "--out", tmp_path / "bundle.tar.gz")
        listing = run(cluster, "user", "key", "ls")
        texts = [repr(key), listing, run(cluster, "user", "describe", "root"), run(cluster, "apply", "--export")]
        run(cluster, "user", "key", "delete", "root", key.key_id, "--yes")
        cluster.stop(0)
        dump = run(cluster, "debug", "dump-metadata", node.data_directory)
        events = [json.loads(line) for line in cluster.logs(0).splitlines() if "_access_key" in line]
        with tarfile.open(tmp_path / "bundle.tar.gz") as bundle:
            contents = [file.read() for file in map(bundle.extractfile, bundle) if file is not None]
        files = [path for folder in (node.directory, tmp_path / "backup") for path in folder.rglob("*")]
        contents += [path.read_bytes() for path in files if path.is_file()]

    assert key.key_id in listing
    assert key.key_id in dump
    assert [(event["action"], event["change"]) for event in events if event.get("outcome") == "done"] == [
        ("create_access_key", {"key_id": key.key_id}),
        ("delete_access_key", {"key_id": key.key_id}),
    ]
    everything, secret = b"".join([*contents, *map(str.encode, [*texts, dump])]), key.secret.encode()
    assert not any(form in everything for form in (secret, secret.hex().encode(), b64encode(secret[:39])))


@pytest.mark.long
def test_access_keys_survive_a_new_cluster_secret_and_a_restore(tmp_path: Path, sqs: Callable[..., Any]) -> None:
    with Cluster.sync(1) as cluster:
        key, old, new = first_key(cluster), cluster.node(0).secret_path.read_text().strip(), new_secret()
        restart_with(cluster, new, old)
        restart_with(cluster, new)
        assert outcome(sqs(cluster.sqs_urls[0], key).list_queues) == "ok"
        run(cluster, "backup", "create", tmp_path)
    with Cluster.sync(1) as restored:
        assert "do not work here" in run(restored, "backup", "restore", tmp_path, "-o", "json")
        assert outcome(sqs(restored.sqs_urls[0], key).list_queues) == "InvalidClientTokenId"
        own = restored.node(0).secret_path.read_text().strip()
        restart_with(restored, own, new)
        restart_with(restored, own)
        assert outcome(sqs(restored.sqs_urls[0], key).list_queues) == "ok"


@pytest.mark.long
def test_the_mns_sdk_and_presigned_urls_use_access_keys() -> None:
    with Cluster.sync(1) as cluster, ExitStack() as stack:
        key, url = first_key(cluster), cluster.sqs_urls[0]
        queue, wrong = (Account(url, key.key_id, secret).get_queue("signed") for secret in (key.secret, "wrong"))
        for one in (queue, wrong):
            stack.callback(one.mns_client.close_connection)
        queue.create(QueueMeta())
        queue.send_message(Message("hello"))
        queue.delete_message(queue.receive_message(20).receipt_handle)
        with refused("SignatureDoesNotMatch"):
            wrong.delete()
        signed = AWSRequest("GET", url + "/", params={"Action": "ListQueues"})
        SigV4QueryAuth(Credentials(key.key_id, key.secret), "sqs", "eu-west-1").add_auth(signed)
        assert "/signed<" in httpx.get(signed.url, trust_env=False).text
        assert httpx.get(signed.url + "&QueueNamePrefix=s", trust_env=False).status_code == 403


@pytest.mark.long
def test_boto3_over_tls_is_subject_to_the_acls_and_quotas_of_its_key(tmp_path: Path, sqs: Callable[..., Any]) -> None:
    files = Files(tmp_path)
    cert_file, key_file = files.issue("node", "127.0.0.1", "localhost")
    settings = {"tls": {"cert_file": str(cert_file), "key_file": str(key_file), "ca_file": str(files.ca_file)}}
    with Cluster.sync(3, settings=settings, tls=files.tls()) as cluster, as_node(cluster, tls=files.tls()) as client:
        admin, verify = client.admin, str(files.ca_file)
        admin.create_user("root", PASSWORD)
        admin.create_user("ann", PASSWORD)
        root = sqs(cluster.sqs_urls[0], admin.create_access_key("root"), verify=verify)
        old, new = admin.create_access_key("ann"), admin.create_access_key("ann")
        assert [facts.key_id for facts in admin.access_keys("ann")] == [old.key_id, new.key_id]
        with logcluster.sync.connect(cluster.bootstrap, user="ann", password=PASSWORD, tls=files.tls()) as ann:
            for change in (ann.admin.create_access_key, lambda user: ann.admin.delete_access_key(user, old.key_id)):
                with pytest.raises(ClusterAuthorizationFailed):
                    change("ann")
        with_old, with_new = ([sqs(url, key, verify=verify) for url in cluster.sqs_urls] for key in (old, new))
        eventually(lambda: outcome(root.create_queue, QueueName="jobs") == "ok")
        message = {"QueueUrl": root.get_queue_url(QueueName="jobs")["QueueUrl"], "MessageBody": "a" * 1_000}

        def expect(clients: list[Any], code: str) -> None:
            eventually(lambda: {outcome(one.send_message, **message) for one in clients} == {code})

        expect(with_old, "AccessDenied")
        admin.create_acls([Acl.allow("User:ann", AclOperation.WRITE, ResourceType.TOPIC, "sqs.jobs")])
        expect(with_old + with_new, "ok")
        assert admin.delete_access_key("ann", old.key_id)
        expect(with_old, "InvalidClientTokenId")
        expect(with_new, "ok")

        def is_throttled() -> bool:
            with_new[0].send_message(**message)
            url = f"http://127.0.0.1:{cluster.node(0).ports.http}/metrics"
            metrics = httpx.get(url, auth=("root", PASSWORD), trust_env=False).text
            return re.search(r'throttled\w*\{quota="producer_byte_rate"\} (?!0(\.0)?$)', metrics, re.M) is not None

        admin.set_quotas({QuotaKey(user="ann"): {"producer_byte_rate": 2_000}})
        eventually(is_throttled)
        admin.delete_user("ann")
        expect(with_new, "InvalidClientTokenId")
