"""Reading RabbitMQ's exported definitions. The sample is the output of `rabbitmqctl export_definitions`."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from logcluster.apps.routing.comparison import compare
from logcluster.apps.routing.entries import EntryKey, entries_of, key_of
from logcluster.apps.routing.export import export_document
from logcluster.apps.routing.rabbitmq_file import read_definitions
from logcluster.apps.routing.rabbitmq_items import Item
from logcluster.apps.routing.rabbitmq_users import permission_omission, user_omission
from logcluster.core.catalog.policies import default_type_policy
from logcluster.model.errors import InvalidRequest
from logcluster.model.routing.entries import Binding, Definitions, Exchange, NamedQueue, Owner, Policy
from logcluster.wire.routing_entries import definitions_from_proto
from logcluster.wire.routing_messages import PAGE_ENTRIES_MAX, PAGE_SIZE_BYTES, definition_pages, joined

SAMPLE = (Path(__file__).parents[2] / "support/rabbitmq-4.2.5-definitions.json").read_bytes()
INVOICES = EntryKey("queue", "shop", "invoices")


def read(document=SAMPLE, *, virtual_host=None, policies="skip"):
    data = document if isinstance(document, bytes) else json.dumps(document).encode()
    return read_definitions(data, virtual_host=virtual_host, policies=policies)


def test_everything_in_a_real_export_is_imported_or_reported():
    file = read()
    assert file.problems == []
    assert [(key.kind, key.name or key.virtual_host) for key in file.entries] == [
        ("vhost", "shop"), ("vhost", "/"), ("exchange", "failed"), ("exchange", "orders"), ("queue", "invoices"),
        ("queue", "jobs@café"), ("binding", "orders"), ("binding", "orders"), ("binding", "amq.headers"),
    ]  # fmt: skip
    assert [(one.kind, one.name.split("'")[1]) for one in file.omissions] == [
        ("exchange", "amq.rabbitmq.log"), ("exchange", "random"), ("queue", "audit"), ("binding", "orders"),
        ("policy", "unused"), ("policy", "dlx"), ("user", "billing"), ("user", "guest"), ("user", "root"),
        ("permission", "guest"), ("permission", "root"), ("permission", "billing"), ("topic permission", "billing"),
        ("global parameter", "cluster_tags"),
    ]  # fmt: skip


def test_what_a_virtual_host_lacks_here_is_reported():
    host = {"name": "shop", "limits": {"max-queues": 1}, "metadata": {"default_queue_type": "quorum"}}
    kinds = [one.kind for one in read({"vhosts": [host], "plugin_data": [1]}).omissions]
    assert kinds == ["settings", "default queue type", "key"]


def test_secrets_are_not_reported():
    shovel = {"vhost": "/", "component": "shovel", "name": "s", "value": {"src-uri": "amqp://a:SECRET@b"}}
    omissions = repr(read(json.loads(SAMPLE) | {"parameters": [shovel]}).omissions)
    assert "shovel" in omissions and "SECRET" not in omissions


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_files_saved_on_windows(encoding):
    assert read(SAMPLE.decode().replace("\n", "\r\n").encode(encoding)) == read()


def test_policies_are_imported_folded_or_skipped():
    imported = read(policies=None)
    assert imported.entries[EntryKey("policy", "shop", "dlx")].definition["max-length"] == 500
    assert imported.entries[INVOICES] == read().entries[INVOICES]
    assert read().entries[INVOICES].arguments == {"x-max-length": 1000, "x-queue-type": "classic"}
    folded = read(policies="fold")
    assert folded.entries[INVOICES].arguments == {
        "x-max-length": 500,
        "x-queue-type": "classic",
        "x-dead-letter-exchange": "failed",
    }
    assert any(one.kind == "part of policy" and "queue-version" in one.reason for one in folded.omissions)


def test_only_the_highest_matching_policy_counts_and_arguments_win():
    def policy(priority, target, **definition):
        values = {key.replace("_", "-"): value for key, value in definition.items()}
        return {"name": str(priority), "pattern": "ob", "priority": priority, "apply-to": target, "definition": values}

    document = {
        "queues": [{"name": "jobs", "arguments": {"x-dead-letter-exchange": "own", "x-max-length": 1}}],
        "policies": [
            policy(1, "all", expires=9),
            policy(2, "classic_queues", dead_letter_exchange="other", max_length=7, message_ttl=5),
            policy(3, "quorum_queues", expires=9),
            policy(4, "exchanges", expires=9),
        ],
    }
    queue = read(document, virtual_host="/", policies="fold").entries[EntryKey("queue", "/", "jobs")]
    assert queue.arguments == {"x-dead-letter-exchange": "own", "x-max-length": 1, "x-message-ttl": 5}


@pytest.mark.parametrize("pattern", [r"\p{L}", r"(a)\1"])
def test_a_pattern_that_only_pcre_reads_is_not_guessed(pattern):
    document = {"policies": [{"vhost": "/", "name": "p", "pattern": pattern, "definition": {"expires": 1}}]}
    assert "cannot be used" in read(document, policies="fold").problems[0]


def test_the_export_of_one_virtual_host():
    document = {"queues": [{"name": "jobs", "durable": "false", "arguments": []}]}
    assert "--vhost" in read(document).problems[0]
    expected = ["shop", NamedQueue(virtual_host="shop", name="jobs", is_durable=False)]
    assert list(read(document, virtual_host="shop").entries.values()) == expected
    assert list(read(document | {"original_vhost_name": "shop"}).entries.values()) == expected


def test_one_virtual_host_of_a_cluster():
    file = read(virtual_host="shop")
    assert {key.virtual_host for key in file.entries} == {"shop"}
    assert ("virtual host", "'/'") in [one[:2] for one in file.omissions]
    assert read(virtual_host="shpo").problems == ["the file has no virtual host 'shpo'"]


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b" ", "empty"),
        (b'{"queues": [\n}', "line 2"),
        (b"[]", "none of"),
        (b'{"topics": {}}', "none of"),
        (b"[" * 100_000, "too deeply"),
        (b'{"queues": [{}], "queues": []}', "two values"),
        (b'{"queues": "\xe9"}', "UTF-8"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_what_is_no_definitions_file(data, message):
    with pytest.raises(InvalidRequest, match=message):
        read(data)


def test_a_value_that_differs_from_itself_is_no_duplicate():
    assert read({"queues": [{"name": "q", "arguments": {"a": float("nan")}}]}, virtual_host="/").problems == []


def test_all_mistakes_are_reported():
    queues = [
        7,
        {"durable": True},
        {"name": "a", "durable": 1},
        {"name": "b", "arguments": {"x-message-ttl": "soon"}},
        {"name": "c"},
        {"name": "c", "auto_delete": True},
        {"name": "\ud800"},
        {"name": ""},
    ]
    problems = read({"queues": queues, "bindings": {"a": 1}}, virtual_host="/").problems
    assert [problem.split()[0].rstrip(":") for problem in problems] == [
        *(f"queues[{index}]" for index in (0, 1, 2, 3, 5, 6, 7)),
        "bindings",
    ]


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        (".*", [("amqp-shop.", True)]),
        ("", []),
        ("^$", []),
        ("^jobs$", [("amqp-shop.jobs", False)]),
        (r"^(a|b)\..*", [("amqp-shop.a.", True), ("amqp-shop.b.", True)]),
        ("^(a.*|b)$", [("amqp-shop.a", True), ("amqp-shop.b", False)]),
        ("^a|^b$", [("amqp-shop.a", True), ("amqp-shop.b", False)]),
        *((pattern, None) for pattern in ("jobs", "^a.b$", "^a|b", "^ab*", "^(a|b)?c", "^a@", "^(?!a).*")),
    ],
)
def test_a_permission_is_translated_only_if_it_matches_the_same_names(pattern, expected):
    omission = permission_omission(Item("", {"user": "app", "write": pattern}), "shop")
    commands = [shlex.split(command) for command in omission.commands]
    assert [(words[7], "--prefix" in words) for words in commands] == (expected or [])
    assert ("cannot express" in omission.reason) == (expected is None)


def test_an_exchange_with_restricted_routing_keys_is_denied():
    ann = {"user": "ann", "vhost": "/"}
    document = {
        "permissions": [{**one, "configure": "", "write": ".*", "read": ".*"} for one in (ann, ann | {"user": "bob"})],
        "topic_permissions": [{**ann, "exchange": "orders", "write": "^eu", "read": ".*"}],
    }
    of_ann, of_bob, _ = read_definitions(json.dumps(document).encode(), virtual_host=None, policies=None).omissions
    assert of_ann.commands[0] == "logcluster acl add User:ann --operation write --topic amqp.orders --deny"
    assert [command.replace("ann", "bob") for command in of_ann.commands[1:]] == list(of_bob.commands)


def test_names_stay_single_words_in_commands():
    (command,) = user_omission(Item("", {"name": "--x; rm $y", "tags": "management, administrator"})).commands
    assert shlex.split(command)[3:] == ["--superuser", "--", "--x; rm $y"]
    assert permission_omission(Item("", {"user": "*", "read": ".*"}), "/").commands == ()


def test_an_export_reads_back_without_exclusive_queues():
    kept = Definitions(
        virtual_hosts=("/",),
        exchanges=(Exchange(name="e", type="headers", is_internal=True),),
        queues=(NamedQueue(name="q", is_auto_delete=True),),
        bindings=(Binding(source="e", destination="q", arguments={"id": b"\xff", "n": 1, "t": "1"}),),
    )
    owned = NamedQueue(name="mine", owner=Owner(broker_id=1, incarnation_id=b"", connection_id=1))
    more = Definitions(queues=(owned,), bindings=(Binding(source="e", destination="mine"),))
    assert list(read(export_document(joined([kept, more]))).entries.values()) == entries_of(kept)


def test_comparing_finds_what_the_cluster_would_refuse():
    owned = NamedQueue(name="mine", owner=Owner(broker_id=1, incarnation_id=b"", connection_id=1))
    present = Definitions(exchanges=(Exchange(name="e"),), queues=(NamedQueue(name="q"), owned))
    fine = [
        "/",
        NamedQueue(name="q", arguments={"x-queue-type": "classic"}),
        Binding(source="amq.topic", destination="q"),
    ]
    refused = [Exchange(name="e", type="topic"), NamedQueue(name="mine"), Binding(source="nowhere", destination="q")]
    refused.append(Binding(source="amq.headers", destination="q", arguments={"x-match": "some"}))
    missing, conflicts = compare({key_of(entry): entry for entry in fine + refused}, present)
    assert missing == fine[2:]
    assert list(conflicts) == list(map(key_of, refused))


def test_pages_are_bounded_in_entries_and_bytes():
    small = tuple(Binding(source="e", destination=str(number)) for number in range(PAGE_ENTRIES_MAX + 1))
    large = tuple(Exchange(name=str(number), arguments={"a": "x" * (PAGE_SIZE_BYTES // 2)}) for number in range(4))
    definitions = Definitions(virtual_hosts=("/",), exchanges=large, bindings=small)
    pages = list(definition_pages(definitions))
    assert [(len(page.exchanges), len(page.bindings)) for page in pages] == [(2, 0), (2, 0), (0, 1000), (0, 1)]
    assert joined(map(definitions_from_proto, pages)) == definitions


def test_what_has_no_equivalent_does_not_stop_an_import():
    document = {
        "rabbit_version": "4.2.5",
        "metadata": {"default_queue_type": "quorum"},
        "queues": [
            {"name": "slow", "arguments": {"x-consumer-timeout": 1}},
            {"name": "unique", "arguments": {"x-message-deduplication": True}},
            {"name": "device", "arguments": {"x-queue-type": "rabbit_mqtt_qos0_queue"}},
        ],
        "bindings": [{"source": "amq.fanout", "destination": "amq.gen-exclusive"}],
        "policies": [{"name": "p", "pattern": "", "definition": {"federation-upstream-set": "all", "expires": 9}}],
    }
    file = read(document, virtual_host="/", policies=None)
    assert file.problems == []
    assert [one.kind for one in file.omissions] == ["queue", "queue", "binding", "part of policy"]
    assert list(file.entries.values())[1:] == [
        NamedQueue(name="slow", arguments={"x-consumer-timeout": 1, "x-queue-type": "quorum"}),
        default_type_policy("/", "quorum"),
        Policy(name="p", pattern="", definition={"expires": 9}),
    ]


def test_policies_of_every_kind_read_back():
    policies = [
        Policy(name="p", pattern="a", priority=-2, definition={"expires": 1}, is_operator=one) for one in (False, True)
    ]
    kept = Definitions(virtual_hosts=("/",), policies=(default_type_policy("/", "quorum"), *policies))
    assert list(read(export_document(kept), policies=None).entries.values()) == entries_of(kept)


def test_a_file_full_of_mistakes_is_not_read_to_its_end():
    file = read_definitions(json.dumps({"queues": [{}] * 100_000}).encode(), virtual_host="/", policies=None)
    assert len(file.problems) == 1_001
    assert "not read from item 1000 on" in file.problems[-1]
