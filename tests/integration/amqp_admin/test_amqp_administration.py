"""`logcluster amqp`, `apply` and backups against real brokers, with pika as the application."""

from __future__ import annotations

import json
import shlex
from contextlib import contextmanager
from pathlib import Path

import pika
import pytest
from typer.testing import CliRunner

import logcluster
import logcluster.sync
from logcluster.apps.backup.targets import Targets
from logcluster.cli.app import app
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.testing import InProcessCluster
from logcluster.wire.gen.logcluster.v1 import routing_pb2_grpc

pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]
SAMPLE = Path(__file__).parents[2] / "support/rabbitmq-4.2.5-definitions.json"


def run(line, *words, code=0, typed=None):
    result = CliRunner().invoke(app, [*shlex.split(line), *map(str, words)], input=typed)
    assert result.exit_code == code, (result.output, result.exception)
    return result


def facts(line, *words):
    return json.loads(run(line, *words, "-o", "json").stdout)


@pytest.fixture
def cluster():
    with InProcessCluster(amqp=True) as running:
        yield running


@contextmanager
def channel_of(cluster, **properties):
    parameters = pika.URLParameters(cluster.amqp_url)
    parameters.client_properties = properties or None
    connection = pika.BlockingConnection(parameters)
    try:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel
    finally:
        if connection.is_open:
            connection.close()


def drain(channel, queue):
    return list(iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None))


def has_catalog():
    with logcluster.sync.connect() as client:
        return any("catalog" in name for name in client.admin.list_topics(include_internal=True))


def test_reading_creates_no_catalog(tmp_path):
    with InProcessCluster():
        assert facts("amqp queue ls") == facts("amqp exchange ls") == facts("amqp bindings") == []
        assert facts("amqp connections") == {"connections": [], "unreachable": []}
        assert "does not exist" in run("amqp queue describe jobs", code=3).stderr
        assert "amqp" not in facts("apply --export")
        assert not any("amqp" in kind for kind in facts("backup create", tmp_path)["counts"])
        assert not has_catalog()
        run("amqp vhost create shop")
        assert has_catalog()


def test_the_life_of_exchanges_queues_and_bindings(cluster):
    run("amqp exchange declare orders --type topic")
    run("amqp queue declare jobs --arg x-max-length=9")
    run("amqp bind orders jobs --key eu.#")
    assert "x-max-length" in run("amqp queue declare jobs", code=1).stderr
    with channel_of(cluster) as channel:
        channel.queue_declare("jobs", durable=True, arguments={"x-max-length": 9})
        channel.queue_declare("\x1b[2Jmine", exclusive=True)
        for key in ("eu.a", "eu.b", "eu.c", "us.a"):
            channel.basic_publish("orders", key, b"")
        channel.basic_get("jobs")
        mine, jobs = facts("amqp queue ls")
        assert (mine["topic"], mine["exclusive"], mine["ready"]) == (None, True, 0)
        assert (jobs["topic"], jobs["ready"], jobs["unacknowledged"]) == ("amqp.jobs", 2, 1)
        assert "\\x1b[2Jmine" in run("amqp queue ls").stdout
        assert "eu.#" in run("amqp queue describe jobs").stdout
        assert "not empty" in run("amqp queue delete jobs --if-empty", code=1).stderr
        assert facts("amqp queue purge jobs")["purged"] == 2
    assert "in use" in run("amqp exchange delete orders --if-unused", code=1).stderr
    assert "must match" in run("amqp unbind orders jobs", code=3).stderr
    run("amqp unbind orders jobs --key eu.#")
    assert facts("amqp bindings") == []
    run("amqp vhost create shop")
    for command in ("exchange delete orders", "queue delete jobs", "vhost delete shop"):
        assert facts(f"amqp {command}")["deleted"]
        assert "does not exist" in run(f"amqp {command}", code=3).stderr
        assert not facts(f"amqp {command} --if-exists")["deleted"]
    assert "does not exist" in run("amqp queue ls --vhost shop", code=3).stderr
    assert "UTF-8" in run("amqp queue declare", "\udcff", code=1).stderr
    assert "empty" in run("amqp queue declare ''", code=1).stderr


def test_connections_are_listed_and_closed(cluster):
    with channel_of(cluster, connection_name="billing") as channel:
        (found,) = facts("amqp connections")["connections"]
        assert (found["name"], found["channels"]) == ("billing", 1)
        other = next(broker_id for broker_id in cluster.broker_ids if broker_id != found["broker_id"])
        run("amqp disconnect", f"{other}:{found['id'].partition(':')[2]}", code=3)
        run("amqp disconnect", found["id"], "--reason", "maintenance")
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="maintenance"):
            channel.connection.sleep(60)
    cluster.kill(other)
    assert [one["broker_id"] for one in facts("amqp connections")["unreachable"]] == [other]
    assert f"broker {other} are missing" in run("amqp connections").stderr


def test_an_import_is_validated_first_and_can_be_repeated(cluster):
    assert "2 policies" in run("amqp import --dry-run", SAMPLE).stdout
    assert "would create 1 virtual host, 2 exchanges" in run("amqp import --policies fold --dry-run", SAMPLE).stdout
    assert facts("amqp exchange ls") == []
    run("amqp exchange declare orders --vhost shop")
    assert "nothing was changed" in run("amqp import --policies fold", SAMPLE, code=1).stderr
    assert facts("amqp queue ls") == []
    run("amqp exchange delete orders --vhost shop")
    assert len(facts("amqp import --policies fold", SAMPLE)["created"]) == 7
    assert facts("amqp import --policies fold", SAMPLE)["created"] == []
    exported = run("amqp export").stdout
    run("amqp vhost delete shop")
    run("amqp import -", typed=exported)
    assert run("amqp export").stdout == exported


@pytest.mark.long
def test_the_printed_commands_grant_the_permissions_and_the_rest_is_hidden(tmp_path):
    (password := tmp_path / "password").write_text("a dummy password")
    root, billing = (f"--user {name} --password-file {password}" for name in ("root", "billing"))
    make_secret_file(tmp_path / "secret")
    with InProcessCluster(settings={"security": {"secret_file": tmp_path / "secret"}}):
        omissions = facts("amqp import --policies skip", SAMPLE)["not_imported"]
        commands = [line.removeprefix("logcluster ") for one in omissions for line in one["commands"]]
        run("user create root --superuser --yes --new-password-file", password)
        run(f"{commands[0]} {root} --new-password-file", password)
        for line in commands[3:]:
            run(f"{line} {root}")
        run(f"amqp queue declare mail.out --vhost shop {root}")
        listed = run(f"amqp queue ls {billing}")
        assert "mail.out" in listed.stdout and "invoices" not in listed.stdout and "ACLs hide" in listed.stderr
        for command in ("queue describe invoices --vhost shop", "queue purge mail.out --vhost shop", "connections"):
            assert "billing" in run(f"amqp {command} {billing}", code=1).stderr
        document = json.dumps({"queues": [{"vhost": "shop", "name": "mail.new"}]})
        assert "create" in run(f"amqp import - --dry-run {billing}", typed=document, code=1).stderr
        text = "amqp: {shop: {queues: {mail.new: }}}"
        assert "create" in run(f"apply -f - --dry-run {billing}", typed=text, code=1).stderr


def test_a_delayed_exchange_is_counted_exported_and_applied(cluster):
    run("amqp exchange declare later --type x-delayed-message --arg x-delayed-type=x-consistent-hash")
    with channel_of(cluster) as channel:
        channel.basic_publish("later", "", b"", pika.BasicProperties(headers={"x-delay": 3_600_000}))
    with pytest.raises(pika.exceptions.ChannelClosedByBroker), channel_of(cluster) as channel:
        channel.queue_bind("later.__logcluster_delayed", "amq.fanout")
    text = run("apply --export").stdout
    assert "__logcluster_delayed" not in text + run("amqp export").stdout
    for unchanged in (text, "{topics: {}, queues: {}}"):
        assert "no changes" in run("apply -f - --prune", typed=unchanged).stdout
    assert [row["delayed"] for row in facts("amqp exchange ls")] == [1]
    run("apply -f - --prune", typed="amqp: {}")
    run("apply -f -", typed=text)
    assert [row["delayed"] for row in facts("amqp exchange ls")] == [0]


def test_apply_declares_and_prunes(cluster):
    text = """
    topics: {}
    queues: {}
    amqp:
      shop:
        exchanges: {orders: {type: topic}}
        queues: {jobs: {arguments: {x-max-length: 9}}}
        bindings: [{source: orders, queue: jobs, routing_key: '#'}]
    """
    assert "4 to create" in run("apply -f - --dry-run", typed=text).stdout
    assert "4 created" in run("apply -f -", typed=text).stdout
    for unchanged in (text, run("apply --export").stdout, "{topics: {}, queues: {}}"):
        assert "no changes" in run("apply -f - --prune", typed=unchanged).stdout
    assert "4 deleted" in run("apply -f - --prune", typed="amqp: {}").stdout
    assert facts("amqp queue ls") == facts("topic ls") == []


def test_apply_creates_a_queue_with_the_settings_of_its_topic_and_exports_them(cluster):
    text = """
    topics: {amqp.kept: {config: {queue.delete.finished: false, retention.ms: 7d}}}
    queues: {amqp.kept: {queue.record.lock.duration.ms: 90s}}
    amqp: {/: {queues: {kept: {arguments: {x-max-length: 9}}, plain: }}}
    """
    run("apply -f -", typed=text)
    settings = {"queue.delete.finished": False, "retention.ms": 604_800_000}
    assert facts("apply --export")["topics"] == {"amqp.kept": {"config": settings}}
    assert facts("apply --export")["queues"] == {"amqp.kept": {"queue.record.lock.duration.ms": 90_000}}
    for unchanged in (text, run("apply --export").stdout):
        assert "no changes" in run("apply -f - --prune", typed=unchanged).stdout
    with channel_of(cluster) as channel:
        for number in range(10):
            channel.basic_publish("", "kept", b"%d" % number)
        assert drain(channel, "kept") == [b"%d" % number for number in range(1, 10)]


def test_the_commands_say_what_happens_to_a_queue(cluster):
    run("amqp queue declare jobs")
    assert facts("amqp queue describe jobs")["paused"] is False
    run("queue pause amqp.jobs")
    assert facts("amqp queue describe jobs")["paused"] is True
    assert "AMQP queue" in run("topic delete amqp.jobs --yes").stderr


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    """Of five jobs, 0 and 2 are acknowledged, 1 is held by a consumer, and the others wait."""
    folder = tmp_path_factory.mktemp("backup")
    with InProcessCluster(amqp=True) as cluster, channel_of(cluster) as channel:
        channel.exchange_declare("orders", "topic", durable=True)
        channel.exchange_declare("unused", "fanout")
        for name, is_exclusive in (("jobs", False), ("other", False), ("mine", True)):
            channel.queue_declare(name, durable=not is_exclusive, exclusive=is_exclusive)
            channel.queue_bind(name, "orders", f"{name}.#")
        for number in range(5):
            channel.basic_publish("orders", "jobs.new", b"%d" % number)
        tags = [channel.basic_get("jobs")[0].delivery_tag for _ in range(3)]
        channel.basic_ack(tags[0])
        channel.basic_ack(tags[2])
        channel.queue_declare("jobs", passive=True)
        counts = facts("backup create", folder)["counts"]
        assert (counts["amqp_exchanges"], counts["amqp_queues"], counts["amqp_bindings"]) == (2, 2, 2)
    return folder


def check_jobs(cluster):
    with channel_of(cluster) as channel:
        channel.basic_publish("orders", "jobs.new", b"5")
        assert drain(channel, "jobs") == [b"1", b"3", b"4", b"5"]


def names(kind):
    return [one["name"] for one in facts(f"amqp {kind} ls")]


def test_a_restore_brings_back_waiting_messages_only(backup, cluster):
    assert facts("backup restore --dry-run --rewind --until @1700000000", backup)["dry_run"]
    assert names("queue") == []
    assert facts("backup restore", backup)["warnings"] == []
    assert (names("exchange"), names("queue")) == (["orders", "unused"], ["jobs", "other"])
    check_jobs(cluster)


def test_a_restored_topic_brings_its_queue_even_if_a_client_has_declared_it(backup, cluster):
    run("amqp queue declare jobs")
    run("backup restore --topic amqp.jobs", backup)
    assert (names("exchange"), names("queue")) == (["orders"], ["jobs"])
    check_jobs(cluster)


def test_an_interrupted_restore_is_repeated(backup, cluster, monkeypatch):
    async def fail(*_arguments):
        raise logcluster.RequestTimedOut("interrupted")

    with monkeypatch.context() as patch:
        patch.setattr(Targets, "open", fail)
        assert "interrupted" in CliRunner().invoke(app, ["backup", "restore", str(backup)]).stderr
    run("backup restore", backup)
    check_jobs(cluster)


def test_a_renamed_topic_is_no_queue_and_a_conflict_can_be_allowed(backup, cluster):
    run("amqp exchange declare orders --type fanout")
    warnings = facts("backup restore --topic amqp.jobs=copy --topic amqp.other --allow-loss", backup)["warnings"]
    assert ["not an AMQP queue" in text for text in warnings] == [True, False, False]
    assert "has joined these queue groups" in warnings[2]
    assert "exchange 'orders' was not restored" in warnings[1]
    assert names("queue") == ["other"]
    assert not any(key.startswith("queue.") for key in facts("apply --export")["topics"]["copy"]["config"])


def test_a_call_that_the_brokers_do_not_know_fails_clearly(monkeypatch):
    monkeypatch.setattr(routing_pb2_grpc, "add_RoutingServiceServicer_to_server", lambda *_: None)
    with InProcessCluster():
        for command in ("queue ls", "vhost create shop", "connections"):
            assert "does not support this call" in run(f"amqp {command}", code=1).stderr


def test_policies_by_command_apply_and_restore(tmp_path):
    def apply(policies, options=""):
        (tmp_path / "file.json").write_text(json.dumps({"amqp": {"/": {"policies": policies}}}))
        return sorted(change["action"] for change in facts(f"apply {options} -f", tmp_path / "file.json")["changes"])

    with InProcessCluster(amqp=True) as cluster, channel_of(cluster) as channel:
        for name in ("jobs", "dead"):
            channel.queue_declare(name, durable=True)
        channel.queue_bind("dead", "amq.fanout")
        for body in (b"1", b"2"):
            channel.basic_publish("", "jobs", body)
        assert facts("amqp policy set p ^j max-length=0 --dry-run")["queues"] == ["jobs"]
        assert "does not exist" in run("amqp policy set p ^j", '{"dead-letter-exchange": "x"}').stderr
        run("amqp policy set rest ^j max-length=0 --priority -1")
        assert facts("amqp queue describe jobs")["policy"] == "p"
        # If these were separate requests, `rest` would empty the queue in between.
        definition = {"message-ttl": 1, "dead-letter-exchange": "amq.fanout"}
        policies = {
            "p": {"pattern": "^x", "definition": {}},
            "new": {"pattern": "^j", "priority": -2, "definition": definition},
        }
        assert apply(policies, "--prune") == ["create", "delete", "update"]
        assert apply(facts("apply --export")["amqp"]["/"]["policies"]) == []
        run("amqp policy delete p")
        run("amqp policy delete p", code=3)
        assert facts("backup create", tmp_path / "backup")["counts"]["amqp_policies"] == 1
    with InProcessCluster(amqp=True) as cluster:
        run("backup restore", tmp_path / "backup")
        assert [(one["name"], one["definition"]) for one in facts("amqp policy ls")] == [("new", definition)]
        with channel_of(cluster) as channel:
            channel.queue_declare("jobs", durable=True)
            channel.basic_reject(channel.basic_get("jobs")[0].delivery_tag, requeue=False)
            assert drain(channel, "jobs") == [b"2"]
            assert next(channel.consume("dead", inactivity_timeout=30))[2] == b"1"
