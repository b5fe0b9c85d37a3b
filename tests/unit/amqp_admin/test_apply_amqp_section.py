"""The `amqp` section of `logcluster apply`, and what pruning must leave alone."""

from __future__ import annotations

import json
from dataclasses import replace
from decimal import Decimal

import pytest

from logcluster.apps.apply.changes import Step
from logcluster.apps.apply.export import export_document, export_text
from logcluster.apps.apply.planning import make_plan
from logcluster.apps.apply.reading import FileFormat, read_documents
from logcluster.apps.apply.spec import Kind, State
from logcluster.apps.apply.validation import validate
from logcluster.client.admin.rights import CallerFacts
from logcluster.client.metadata_cache import PartitionFacts, TopicFacts
from logcluster.model.errors import ClusterAuthorizationFailed
from logcluster.model.routing.entries import Binding, Definitions, Exchange, NamedQueue, Owner

CALLER = CallerFacts(principal="anonymous", roles=(), is_super=False, address="127.0.0.1", rights_apply=False)
ARGUMENTS = {"n": 1, "t": "1", "e": "1e+06", "f": 1.5, "b": True, "s": "true", "l": [{"a.b": b"\0"}], "d": Decimal(2)}


def cluster():
    partition = PartitionFacts(partition=0, leader_id=0, leader_epoch=0, replicas=(0,))
    owner = Owner(broker_id=1, incarnation_id=b"", connection_id=1)
    return State(
        CALLER,
        topics={"amqp.jobs": TopicFacts(name="amqp.jobs", topic_id=b"id", partitions=(partition,))},
        topic_configs={"amqp.jobs": {"queue.group": "amqp.jobs", "retention.ms": "-1"}},
        queues={"amqp.jobs": {"queue.redelivery": "plain"}},
        amqp_topics=frozenset({"amqp.jobs"}),
        amqp=Definitions(
            virtual_hosts=("/", "busy", "idle"),
            exchanges=(Exchange(name="a.b", type="headers"), Exchange(virtual_host="busy", name="events")),
            queues=(
                NamedQueue(name="jobs", is_durable=False, arguments={"x-max-length": 5}),
                NamedQueue(virtual_host="busy", name="mine", owner=owner),
            ),
            bindings=(
                Binding(source="a.b", destination="jobs", routing_key="#", arguments=ARGUMENTS),
                Binding(virtual_host="busy", source="events", destination="mine"),
            ),
        ),
    )


def read(text):
    problems = []
    return validate(read_documents(text.encode(), "-", None, problems), lambda *_: "", problems), problems


def plan(text, state=None):
    spec, problems = read(text)
    assert problems == []
    return make_plan(spec, state or cluster(), prune=True)


def steps(text, state=None):
    found = plan(text, state)
    assert found.problems == []
    return [(change.step, change.subject.name or change.subject.virtual_host) for change in found.changes]


@pytest.mark.parametrize("file_format", [*FileFormat, "json"])
def test_an_export_plans_no_change(file_format):
    document = export_document(cluster())
    assert (document["topics"], document["queues"]) == ({}, {})
    text = json.dumps(document) if file_format == "json" else export_text(document, file_format)
    assert steps(text) == []
    assert len(steps(text, State(CALLER))) == 6


def test_an_export_keeps_what_an_operator_has_set_on_the_group_of_a_queue():
    state = cluster()
    state.queues["amqp.jobs"] |= {"queue.record.lock.duration.ms": "90000", "queue.paused": "true"}

    document = export_document(state)

    assert document["queues"] == {"amqp.jobs": {"queue.record.lock.duration.ms": 90_000}}
    assert steps(json.dumps(document), state) == []


@pytest.mark.parametrize("evidence", ["catalog", "settings"])
def test_topics_and_groups_of_queues_are_never_pruned(evidence):
    state = cluster()
    if evidence == "settings":
        state.amqp, state.amqp_topics = Definitions(), frozenset()
    else:
        state.topic_configs, state.queues = (
            {"amqp.jobs": {"retention.ms": "-1"}},
            {"amqp.jobs": {"queue.priority.max": "3"}},
        )
    assert steps("{topics: {}, queues: {}}", state) == []
    assert steps("{topics: {amqp.jobs: {}}, queues: {amqp.jobs: {}}}", state) == []


def test_cloud_queues_are_neither_pruned_nor_exported():
    state = State(
        CALLER,
        topics={"sqs.jobs": replace(cluster().topics["amqp.jobs"], name="sqs.jobs")},
        topic_configs={"sqs.jobs": {"queue.group": "sqs.jobs", "queue.message.ttl.ms": "60000"}},
        queues={"sqs.jobs": {"queue.redelivery": "plain", "queue.dead.letter.topic": "sqs.dead"}},
    )
    assert steps("{topics: {}, queues: {}, amqp: {}}", state) == []
    assert steps("{topics: {sqs.jobs: {}}, queues: {sqs.jobs: {}}}", state) == []
    assert "sqs" not in json.dumps(export_document(state))


def test_a_topic_that_only_has_such_a_name_is_pruned():
    state = replace(cluster(), amqp_topics=frozenset(), topic_configs={"amqp.jobs": {}})
    assert [change.step for change in plan("topics: {}", state).changes] == [Step.DELETE_TOPIC]


def test_pruning_spares_exclusive_queues_and_what_they_use():
    assert steps("amqp: {}") == [
        (Step.UNBIND, "a.b"), (Step.DELETE_ENTRY, "a.b"), (Step.DELETE_ENTRY, "jobs"),
        (Step.DELETE_VIRTUAL_HOST, "idle"),
    ]  # fmt: skip


def test_only_lists_with_a_value_are_pruned():
    assert steps("amqp:") == []
    assert steps("amqp: {/: {queues: , bindings: []}, idle: }") == [(Step.UNBIND, "a.b")]


def test_pruning_spares_the_ends_of_declared_bindings():
    text = "amqp: {idle: , /: {queues: {}, exchanges: {}, bindings: [{source: a.b, queue: jobs}]}}"
    assert steps(text) == [(Step.BIND, "a.b"), (Step.UNBIND, "a.b")]


def test_a_virtual_host_that_may_have_hidden_entries_is_not_pruned():
    assert steps("amqp: {/: }", replace(cluster(), incomplete={Kind.AMQP})) == []


def test_an_entry_that_differs_is_a_problem_and_never_replaced():
    found = plan("amqp:\n  idle:\n  /:\n    queues:\n      jobs: {durable: false}")
    assert [(problem.line, "x-max-length" in problem.message) for problem in found.problems] == [(5, True)]
    assert found.changes == []


def test_a_denied_catalog_matters_only_to_a_file_with_the_section():
    state = State(CALLER, denied={(Kind.AMQP, None): ClusterAuthorizationFailed("denied")})
    assert steps("topics: {}", state) == []
    assert [problem.message for problem in plan("amqp: {shop: }", state).problems] == ["denied"]
    assert export_document(state).keys().isdisjoint({"amqp", "partial"})


def test_all_mistakes_are_reported_with_their_lines():
    _, problems = read("""\
amqp:
  /:
    exchanges:
      a: {type: topik}
      amq.mine:
    queues:
      b: {durabel: true}
      c: {arguments: {x-message-ttl: '5'}}
      d: {arguments: {x-dead-letter-exchange: }}
    bindings:
      - {source: a}
      - source: a
        queue: b
        routing_key: #
---
amqp: {/: {queues: {b: }}}
""")
    assert [problem.line for problem in problems] == [4, 5, 7, 8, 9, 11, 14, 16]


def test_helm_writes_large_numbers_with_an_exponent():
    spec, _ = read("amqp: {/: {queues: {q: {arguments: {x-message-ttl: 6.048e+08, x-expires: 1e+06}}}}}")
    assert (
        json.dumps(list(spec.amqp.values())[1].entry.arguments) == '{"x-message-ttl": 604800000, "x-expires": 1000000}'
    )


def test_aliases_cannot_multiply_arguments():
    anchors = "".join(f"x-{n}: &a{n} [{', '.join([f'*a{n - 1}' if n else '1'] * 9)}]\n" for n in range(12))
    _, problems = read(anchors + "amqp: {/: {queues: {q: {arguments: {a: *a11}}}}}")
    assert "10,000 values" in problems[0].message


def test_pruning_spares_auto_delete_queues_and_what_they_use():
    state = State(CALLER)
    state.amqp = Definitions(
        virtual_hosts=("/", "shop"),
        exchanges=(Exchange(virtual_host="shop", name="pidbox"),),
        queues=(NamedQueue(virtual_host="shop", name="worker", is_auto_delete=True),),
        bindings=(Binding(virtual_host="shop", source="pidbox", destination="worker"),),
    )
    assert steps("amqp: {}", state) == []
    declared = "amqp: {shop: {queues: {worker: {auto_delete: true}}, bindings: []}}"
    assert steps(declared, state) == [(Step.UNBIND, "pidbox")]


def test_the_topic_of_a_new_queue_cannot_contradict_its_declaration():
    text = "topics:\n  amqp.new:\n    partitions: 2\n    config: {queue.length.max: 3}\namqp: {/: {queues: {new: }}}"
    assert [(problem.line, problem.message.partition(":")[0]) for problem in plan(text, State(CALLER)).problems] == [
        (3, "cannot set partitions"),
        (4, "cannot set queue.length.max"),
    ]
