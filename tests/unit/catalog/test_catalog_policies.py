"""Patterns, and the rules of policies. The expected choices are those of RabbitMQ 4.2."""

import random
import re
from dataclasses import replace

import pytest

from logcluster.apps.backup.state.policies import plan_policies
from logcluster.cli.backup import count_texts
from logcluster.core.catalog.patterns import Subject, parse_pattern
from logcluster.core.catalog.policies import PolicySet, check_policy, with_policy
from logcluster.core.catalog.rules import BATCH_RECORDS_MAX, CatalogRules
from logcluster.core.catalog.state import CatalogState
from logcluster.core.catalog.view import RoutingView
from logcluster.core.metadata.former_ttls import checked_former_ttls, former_ttls, with_former_ttl
from logcluster.model.errors import PreconditionFailed
from logcluster.model.routing.entries import Binding, Definitions, Exchange, NamedQueue, Owner, Policy, QueueOptions
from logcluster.wire.catalog_records import decode_entry, encode_entry

OWNER = Owner(broker_id=0, incarnation_id=b"", connection_id=1)
LIMITS = ("max-length", "max-length-bytes", "message-ttl", "expires", "delivery-limit")
TO_X = {"dead-letter-exchange": "x"}
QUORUM = {"x-queue-type": "quorum"}


def policy(definition, name="p", pattern="", **fields):
    return Policy(name=name, pattern=pattern, definition=definition, **fields)


def under(arguments, *policies):
    queue = NamedQueue(name="q", arguments=arguments)
    return with_policy(queue, PolicySet(policies).applied_to(queue))


def test_patterns_agree_with_a_backtracking_engine(monkeypatch):
    monkeypatch.setattr("logcluster.core.catalog.patterns.PATTERN_STEPS_MAX", 10**9)
    rng = random.Random(1)

    def part(depth):
        if rng.random() < 0.2:
            return rng.choice(["^", "$", r"\b", "(?<!a)", "(?<=ab)"])
        if depth and rng.random() < 0.4:
            opening = rng.choice(["(", "(?:", "(?=", "(?!"])
            return opening + whole(depth - 1) + rng.choice([")", ")?", ")*" if depth == 1 else ")"])
        return rng.choice(["a", "b", ".", r"\.", "[^a]", r"[]\w]"]) + rng.choice(["", "", "*", "+?", "{1,2}", "{2,}"])

    def whole(depth):
        return "|".join("".join(part(depth) for _ in range(rng.randint(1, 3))) for _ in range(rng.randint(1, 2)))

    for _ in range(400):
        text = rng.choice(["{}", "^({})$"]).format(whole(2))
        for name in ("".join(rng.choices("ab.", k=length)) for length in range(1, 7)):
            assert Subject(name).contains(parse_pattern(text)) == bool(re.search(text, name)), (text, name)


@pytest.mark.parametrize(
    ("pattern", "found", "missed"),
    [
        ("^(a+)+$", "a" * 255, "a" * 254 + "!"),
        ("^" + ".*" * 50 + "x$", "a" * 254 + "x", "a" * 255),
        (r"^(?!amq\.).*(?<!\.dlq|\.parked)$", "jobs", "jobs.parked"),
        ("(?i)^JOBS[[:digit:]]", "jobs1", "jobsd"),
        ("^café$", "café", "cafe"),
    ],
    ids=range(5),
)
def test_patterns_that_other_engines_refuse_or_never_finish(pattern, found, missed):
    assert [Subject(name).contains(parse_pattern(pattern)) for name in (found, missed)] == [True, False]


@pytest.mark.parametrize(
    "invalid",
    [
        *(policy({}, pattern=text) for text in ("*", "(", ")", "[", "\\", r"(a)\1", "a*+", "(?>a)", "((ab)*c)*")),
        *(policy({}, pattern=text) for text in ("a{99999999999}", "(" * 999, "a" * 3_000, "\ud800", "(a{999}){999}")),
        *map(policy, ({"max-lenght": 1}, {"expires": 0}, {"max-length": "1"}, {"max-length": True}, {"overflow": []})),
        *map(policy, ({"federation-upstream": "u"}, {"dead-letter-exchange": 1}, {"ha-params": "x" * 3_000})),
        policy({"dead-letter-exchange": "x"}, is_operator=True),
        policy({}, apply_to="queue"),
        policy({"max-length": 1}, apply_to="virtual_host"),
    ],
)
def test_invalid_policies(invalid):
    with pytest.raises(PreconditionFailed):
        check_policy(invalid)


def test_one_policy_applies_and_the_lowest_limit_holds():
    queue = under(
        {"x-max-length": 5, "x-message-ttl": 90, "x-dead-letter-exchange": "own"},
        policy({"max-length": 7, "message-ttl": 50, "dead-letter-exchange": "x", "dead-letter-routing-key": "k"}, "b"),
        policy({"expires": 1}, "a"),
        policy({"expires": 1}, "z", priority=-1),
        policy({"delivery-limit": 1}, "only for quorum queues", priority=9),
        policy({"message-ttl": 60, "max-length-bytes": 8}, "b", is_operator=True),
    )
    assert queue.options == QueueOptions(
        length_max=5, message_ttl_ms=50, size_bytes_max=8, dead_letter_exchange="own", dead_letter_routing_key="k"
    )
    assert under({}, policy({"dead-letter-routing-key": "k"})).options == QueueOptions()
    for own, given in ((-1, 3), (3, -1)):
        assert under(QUORUM | {"x-delivery-limit": own}, policy({"delivery-limit": given})).options.delivery_limit == 3
    for kind, expected in (({}, "drop-head"), (QUORUM, "reject-publish")):
        queue = under(kind | {"x-overflow": "drop-head"}, policy({"overflow": "reject-publish"}))
        assert queue.options.overflow == expected


@pytest.mark.parametrize("is_removal", [False, True])
def test_each_new_coordinator_continues_to_apply_a_change(is_removal):
    rules, limit = CatalogRules(CatalogState(), 0), [policy({"max-length": 1}, apply_to="queues")]
    rules.change_policies(limit * is_removal, [])
    for number in range(BATCH_RECORDS_MAX + 9):
        rules.declare_queue(NamedQueue(name=str(number), owner=OWNER))
    rules.change_policies(limit * (not is_removal), limit * is_removal)
    for count in (BATCH_RECORDS_MAX, 9, 0):
        stored, rules = rules.state.entries, CatalogRules(CatalogState(), 0)
        for key, entry in stored.items():
            rules.state.put(key, decode_entry(encode_entry(entry)))
        rules.find_orphans(rules.state.entries.values())
        rules.sweep()
        assert [queue.options.length_max for _, queue in rules.take_batch()] == [None if is_removal else 1] * count


def test_a_pending_queue_gets_the_policy_and_a_holding_queue_does_not():
    rules = CatalogRules(CatalogState(), 0)
    rules.declare_queue(NamedQueue(name="q"))
    rules.declare_exchange(Exchange(name="later", type="x-delayed-message", arguments={"x-delayed-type": "direct"}))
    rules.change_policies([policy({"expires": 1})], [])
    rules.sweep()
    for queue in list(rules.state.pending.values()):
        rules.finish_creation(queue, queue.name.encode())
    assert [queue.options.expires_ms for queue in rules.state.by_topic.values()] == [1, None]
    assert not rules.state.draining


@pytest.mark.parametrize("name", ["events", "amq.direct"])
def test_an_alternate_exchange_comes_and_goes(name):
    rules, view, spare = CatalogRules(CatalogState(), 0), RoutingView(), policy({"alternate-exchange": "amq.fanout"})
    rules.declare_exchange(Exchange(name="events"))
    rules.declare_queue(NamedQueue(name="q", owner=OWNER))
    rules.bind(Binding(source="amq.fanout", destination="q"), None)
    for stored, deleted in (([spare], []), ([], [spare]), ([spare], [])):
        rules.change_policies(stored, deleted)
        rules.sweep()
        for key, entry in rules.take_batch():
            view.remove(key)
            view.add(key, entry)
        assert len(view.route(view.exchange("/", name), ["key"], dict)) == len(stored)
        assert [exchange.name for exchange in view.definitions().exchanges] == ["events"]
    rules.delete_virtual_host("/")
    rules.sweep()
    assert (rules.state.entries, rules.state.policies, rules.state.memory_bytes) == ({}, {}, 0)


def test_the_patterns_of_a_virtual_host_share_a_bound():
    rules = CatalogRules(CatalogState(), 0)
    costly = [policy({}, str(number), "(.{100})*") for number in range(4)]
    rules.change_policies(costly[:3], [])
    with pytest.raises(PreconditionFailed, match="too long"):
        rules.change_policies(costly[3:], [])
    rules.change_policies(costly[3:], costly[:1])


def test_many_changes_shorten_no_former_time_to_live():
    text = ""
    for time_ms in range(1, 30):
        text = checked_former_ttls(with_former_ttl(text, 100 - time_ms, time_ms))
    for time_ms in range(29):
        assert max(ttl_ms for end_ms, ttl_ms in former_ttls(text) if time_ms < end_ms) >= 99 - time_ms


@pytest.mark.parametrize("replaces", [False, True])
def test_a_restore_leaves_other_queues_alone(replaces):
    wide, present = policy({"max-length": 1}), Definitions(queues=(NamedQueue(name="other"),))
    saved = Definitions(queues=(under({}, wide),), policies=(wide,))
    assert plan_policies(saved, present, replaces=replaces) == ([], [], [wide], list(saved.queues), [])
    narrow = replace(wide, pattern="^q$")
    assert plan_policies(replace(saved, policies=(narrow,)), present, replaces=replaces) == ([narrow], [], [], [], [])


@pytest.mark.parametrize(
    ("before", "after", "key"),
    [
        *(({key: 5}, {key: 4}, key) for key in LIMITS),
        *(({}, {key: 0 if key != "expires" else 1}, key) for key in LIMITS),
        *(({key: 5}, {key: 6}, None) for key in LIMITS),
        ({}, {"max-length": 10, "consumer-timeout": 1, **TO_X}, None),
        ({}, {"max-length": 1, "overflow": "reject-publish"}, None),
        ({"max-length": 1, "overflow": "reject-publish"}, {"max-length": 1}, "overflow"),
        (TO_X, {}, "dead-letter-exchange"),
        (TO_X, {**TO_X, "dead-letter-routing-key": "k"}, "dead-letter-routing-key"),
        ({**TO_X, "alternate-exchange": "y"}, TO_X, "alternate-exchange"),
    ],
)
def test_a_restore_tells_harmful_differences_from_harmless_ones(before, after, key):
    def risks(*policies, message_count=10):
        return plan_policies(saved, Definitions(policies=policies), replaces=False, message_count=message_count).risks

    queue = replace(under(QUORUM, policy(before)), name="a (b.é[+\\")
    saved = Definitions(
        queues=(queue,), exchanges=(Exchange(name="x", policy=queue.policy),), policies=(policy(before),)
    )
    assert [risk.key for risk in risks(policy(after))] == ([key] if key else [])
    assert not risks(policy(after), message_count=0)
    assert not risks(policy(after), *(one for risk in risks(policy(after)) for one in risk.overrides))


def test_restored_policies_are_counted_in_english():
    assert [count_texts({"amqp_policies": count}) for count in (1, 2)] == [["1 AMQP policy"], ["2 AMQP policies"]]
