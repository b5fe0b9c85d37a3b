"""Notes and hints that explain an empty list, a missing group, or a setting without effect."""

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest
from typer.testing import CliRunner

from logcluster.cli import connection
from logcluster.cli.admin import dlq, queue
from logcluster.cli.app import app
from logcluster.client.admin.queue_directory import QueueDirectory
from logcluster.client.dead_letters import DeadLetterReceipt
from logcluster.model.errors import BrokerNotAvailable, GroupIdNotFound, InvalidRequest, QueueNotFound
from logcluster.testing.devcluster import cluster as dev_cluster


@pytest.fixture
def client(monkeypatch):
    """A client of bob, to whom ACLs apply. Every list is empty."""
    fake = AsyncMock()
    fake.__aenter__.return_value, fake.__aexit__.return_value = fake, False
    admin, letters = fake.admin, fake.dead_letters
    admin.who_am_i.return_value = SimpleNamespace(
        principal="bob", roles=(), address="::1", rights_apply=True, is_super=False
    )
    admin.list_topics.return_value = {}
    for listing in (admin.groups.list, admin.queues.list, admin.queues.find, admin.transactions.list, letters.groups):
        listing.return_value = []
    admin.queues.directory.return_value = QueueDirectory()
    letters.read = MagicMock()
    letters.redrive.return_value = letters.purge.return_value = DeadLetterReceipt(
        group="g", topic="dlq.g", count=0, topics={}, left={}, is_dry_run=False, other_groups={}
    )
    for module in (connection, dlq, queue):
        monkeypatch.setattr(module, "open_client", lambda settings: fake)
    return fake


def run(line):
    return CliRunner().invoke(app, line.split())


@pytest.mark.parametrize("noun", ["dlq", "topic", "group", "queue", "txn"])
def test_empty_list_says_that_entries_may_be_hidden(client, noun):
    shown = run(f"{noun} ls -o json")
    assert (shown.exit_code, json.loads(shown.stdout)) == (0, [])
    assert "that bob may describe are listed" in shown.stderr
    client.admin.who_am_i.return_value.is_super = True
    assert run(f"{noun} ls").stderr == ""


@pytest.mark.parametrize("verb", ["show", "redrive", "purge"])
def test_unknown_group_does_not_look_like_no_dead_letters(client, verb):
    shown = run(f"dlq {verb} g")
    assert shown.exit_code == 0 and "no queue or consumer group 'g' was found" in shown.stderr
    client.admin.queues.list.return_value = [SimpleNamespace(group="g")]
    assert run(f"dlq {verb} g").stderr == ""
    assert "topic 'old' was not found" in run(f"dlq {verb} g --topic old").stderr


def test_group_command_points_to_the_queue_of_that_name(client):
    client.admin.groups.describe.side_effect = GroupIdNotFound()
    client.admin.queues.list.return_value = [SimpleNamespace(group="g")]
    shown = run("group describe g")
    assert shown.exit_code == 3 and "`logcluster queue describe g`" in shown.stderr


def test_queue_command_points_to_the_consumer_group_of_that_name(client):
    client.admin.queues.describe.side_effect = QueueNotFound()
    client.admin.groups.list.return_value = [SimpleNamespace(group="g")]
    shown = run("queue describe g")
    assert shown.exit_code == 3 and "`logcluster group describe g`" in shown.stderr


def test_failed_explanation_leaves_the_original_error(client):
    client.admin.groups.describe.side_effect = GroupIdNotFound()
    client.admin.queues.list.side_effect = BrokerNotAvailable()
    shown = run("group describe g")
    assert shown.exit_code == 3 and "GroupIdNotFound" in shown.stderr


@pytest.mark.parametrize("verb", ["create", "alter"])
def test_min_insync_replicas_above_the_replication_factor_is_noted(client, monkeypatch, verb):
    monkeypatch.setattr("logcluster.cli.admin.topics.topic_row", lambda _: {"partitions": 1, "replication_factor": 3})
    assert "the effective value is 3" in run(f"topic {verb} t -c min.insync.replicas=5").stderr
    shown = run(f"topic {verb} t -c min.insync.replicas=3")
    assert (shown.exit_code, shown.stderr) == (0, "")


@pytest.mark.parametrize(("ports", "subject"), [([1], "port 1 of h is"), ([1, 2], "ports 1, 2 of h are")])
def test_dev_up_names_the_ports_in_use(monkeypatch, ports, subject):
    monkeypatch.setattr(dev_cluster, "port_is_free", lambda host, port: False)
    with pytest.raises(InvalidRequest, match=f"{subject} in use"):
        dev_cluster.check_ports([SimpleNamespace(host="h", ports=ports)])


def test_whoami_says_whether_acls_are_enforced(client):
    assert "ACLs enforced  yes" in run("user whoami").stdout
    assert json.loads(run("user whoami -o json").stdout)["rights_apply"] is True
