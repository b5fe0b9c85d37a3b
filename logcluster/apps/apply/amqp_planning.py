"""Plans the changes of the `amqp` section, and tells which topics and groups belong to AMQP queues. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from logcluster.apps.apply.changes import Action, Change, Difference, Extra, Plan, Step
from logcluster.apps.apply.document import Problem
from logcluster.apps.apply.spec import Kind, Spec, State, TopicSpec
from logcluster.apps.routing.comparison import compare
from logcluster.apps.routing.entries import CatalogEntry, EntryKey, declarable, ends_of, entries_of, key_of
from logcluster.apps.routing.export import exchange_fields, policy_fields, queue_fields
from logcluster.core.catalog.queue_topics import topic_settings
from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES, is_fixed_key, is_named_queue_topic
from logcluster.model.routing.entries import (
    DEFAULT_VIRTUAL_HOST,
    Binding,
    Definitions,
    Exchange,
    NamedQueue,
    Policy,
)
from logcluster.model.routing.holding import (
    is_holding_topic,
)

_POLICIES: Final = {"policy": Step.CHANGE_POLICIES, "operator_policy": Step.CHANGE_POLICIES}
_CREATING: Final = {
    **_POLICIES,
    "vhost": Step.CREATE_VIRTUAL_HOST,
    "exchange": Step.DECLARE_ENTRY,
    "queue": Step.DECLARE_ENTRY,
    "binding": Step.BIND,
}
_DELETING: Final = {
    **_POLICIES,
    "binding": Step.UNBIND,
    "queue": Step.DELETE_ENTRY,
    "exchange": Step.DELETE_ENTRY,
    "vhost": Step.DELETE_VIRTUAL_HOST,
}
_DEFAULTS: Final = {
    "durable": True,
    "auto_delete": False,
    "internal": False,
    "arguments": {},
    "apply_to": "all",
    "priority": 0,
}


def is_queue_topic(name: str, state: State) -> bool:
    """Whether a topic belongs to an AMQP queue or a cloud queue. The settings tell if the listing lacks the queue."""
    is_marked = is_named_queue_topic(name, state.topic_configs.get(name, {}))
    return is_marked or name in state.amqp_topics or is_holding_topic(name)


def is_queue_group(name: str, state: State) -> bool:
    """The same for a group."""
    is_marked = name.startswith(NAMED_QUEUE_PREFIXES) and state.queues.get(name, {}).get("queue.redelivery") == "plain"
    return is_marked or is_queue_topic(name, state)


def adjusted_settings(queue: NamedQueue, config: Mapping[str, str]) -> dict[str, str]:
    """The settings of a queue's topic that an operator has chosen."""
    declared = topic_settings(queue)
    return {
        key: text for key, text in config.items() if not is_fixed_key(queue.topic, key) and declared.get(key) != text
    }


def adoptable_topic(plan: Plan, queue: NamedQueue, topic: TopicSpec) -> dict[str, object]:
    """Return the fields with which to create the topic of a new queue, so that the declaration then adopts it."""
    declared = topic_settings(queue)
    chosen = {key: text for key, text in topic.config.items() if text is not None}
    fixed = [key for key, text in chosen.items() if is_fixed_key(queue.topic, key) and declared.get(key) != text]
    for key in fixed if topic.partitions in (None, 1) else ["partitions", *fixed]:
        message = f"cannot set {key}: {queue.topic} belongs to an AMQP queue"
        hint = "remove this line; limits are set with the queue's arguments"
        plan.problems.append(Problem(topic.lines.get(key, topic.line), message, hint))
    return {"partitions": 1, "replication_factor": topic.replication_factor, **declared, **chosen}


def attributes_of(entry: CatalogEntry) -> dict[str, object]:
    """The keys of an entry in a file, without those that have their default value."""
    if isinstance(entry, Policy):
        fields = {key.replace("-", "_"): value for key, value in policy_fields(entry).items()}
    elif isinstance(entry, Exchange | NamedQueue):
        fields = exchange_fields(entry) if isinstance(entry, Exchange) else queue_fields(entry)
    else:
        return {}
    return {key: value for key, value in fields.items() if key not in ("vhost", "name") and value != _DEFAULTS.get(key)}


def plan_amqp(plan: Plan, spec: Spec, state: State, *, prune: bool) -> None:
    if Kind.AMQP not in spec.kinds or (Kind.AMQP, None) in state.denied:
        return
    wanted = {key: declared.entry for key, declared in spec.amqp.items()}
    missing, conflicts = compare(wanted, state.amqp, is_partial=Kind.AMQP in state.incomplete)
    plan.problems += [Problem(spec.amqp[key].line, message) for key, message in conflicts.items()]
    policies = {key_of(policy): attributes_of(policy) for policy in state.amqp.policies}
    for entry in missing:
        key = key_of(entry)
        old, new = policies.get(key, {}), attributes_of(entry)
        fields = {
            name: Difference(old.get(name), new.get(name)) for name in old | new if old.get(name) != new.get(name)
        }
        action: Action = "update" if old else "create"
        plan.changes.append(Change(_CREATING[key.kind], Kind.AMQP, action, key, spec.amqp[key].line, fields))
    protections = _protections(spec, state)
    for key in map(key_of, entries_of(declarable(state.amqp))):
        if key in wanted or key == key_of(DEFAULT_VIRTUAL_HOST):
            continue
        protection = protections.get(key)
        if key_of(key.virtual_host) in wanted and (key.virtual_host, key.kind) not in spec.amqp_lists:
            continue
        if prune and protection is None:
            plan.changes.append(Change(_DELETING[key.kind], Kind.AMQP, "delete", key, spec.kinds[Kind.AMQP]))
        else:
            plan.kept.append(Extra(Kind.AMQP, key, protection=protection))


def _protections(spec: Spec, state: State) -> dict[EntryKey, str]:
    """Deleting an entry also deletes its bindings, and deleting a virtual host its contents."""
    present: Definitions = state.amqp
    found: dict[EntryKey, str] = {}
    if Kind.AMQP in state.incomplete:
        found |= dict.fromkeys(map(key_of, present.virtual_hosts), "it may have entries that the caller cannot see")
    exclusive = {key_of(queue) for queue in present.queues if queue.owner is not None}
    found |= {key_of(key.virtual_host): "it has exclusive queues" for key in exclusive}
    # Applications such as Celery declare these for themselves, and they end with their last consumer.
    temporary = {key_of(queue) for queue in present.queues if queue.is_auto_delete} - exclusive - spec.amqp.keys()
    found |= dict.fromkeys(temporary, "it is an auto-delete queue")
    found |= {key_of(key.virtual_host): "it has auto-delete queues" for key in temporary}
    # A virtual host that the file omits loses its policies only when it is deleted itself.
    staying = {
        key.virtual_host
        for key in (*found, key_of(DEFAULT_VIRTUAL_HOST))
        if key.kind == "vhost" and key not in spec.amqp
    }
    found |= {key_of(one): "its virtual host stays" for one in present.policies if one.virtual_host in staying}
    for binding in present.bindings:
        source, destination = ends_of(binding)
        if destination in exclusive:
            found[source] = "an exclusive queue is bound to it"
        elif destination in temporary:
            found[source] = "an auto-delete queue is bound to it"
            found[key_of(binding)] = "it leads to an auto-delete queue"
    for declared in spec.amqp.values():
        if isinstance(declared.entry, Binding):
            found |= dict.fromkeys(ends_of(declared.entry), "a binding in the file uses it")
    return found
