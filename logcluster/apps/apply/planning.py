"""Compares a file with the state of a cluster, and lists the changes. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from logcluster.apps.apply.amqp_planning import adoptable_topic, is_queue_group, is_queue_topic, plan_amqp
from logcluster.apps.apply.changes import Change, Difference, Extra, Plan, Step
from logcluster.apps.apply.document import Problem
from logcluster.apps.apply.rights_planning import plan_rights
from logcluster.apps.apply.spec import OPERATIONAL_KEYS, RESTORE_KEY, Kind, Spec, State, TopicSpec
from logcluster.core.metadata.config_keys import ConfigKey
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.core.metadata.topic_defaults import CLUSTER_NAMES
from logcluster.model.internal_topics import SCHEMAS_TOPIC, STANDBY_JOURNAL_TOPIC, is_internal
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster.model.routing.entries import NamedQueue

DEAD_LETTER_KEY: Final = "queue.dead.letter.topic"


def make_plan(spec: Spec, state: State, *, prune: bool) -> Plan:
    """Return the changes that make the cluster match the file, and the reasons why it cannot."""
    plan = Plan()
    _check_visibility(plan, spec, state, prune=prune)
    if Kind.TOPICS in spec.kinds:
        queues = {one.entry.topic: one.entry for one in spec.amqp.values() if isinstance(one.entry, NamedQueue)}
        for name, topic in spec.topics.items():
            if (Kind.TOPICS, name) not in state.denied:
                _plan_topic(plan, name, topic, state, queue=queues.get(name), prune=prune)
        _plan_extra_topics(plan, spec, state, prune=prune)
    if Kind.QUEUES in spec.kinds:
        _plan_queues(plan, spec, state, prune=prune)
    plan_amqp(plan, spec, state, prune=prune)
    plan_rights(plan, spec, state, prune=prune)
    plan.changes.sort(key=lambda change: change.step)
    return plan


def _check_visibility(plan: Plan, spec: Spec, state: State, *, prune: bool) -> None:
    if prune and spec.partial_line is not None:
        message = "--prune cannot be used with a partial file"
        hint = "export as a super user, or remove this line if the file lists everything that should exist"
        plan.problems.append(Problem(spec.partial_line, message, hint))
    for (kind, name), error in state.denied.items():
        line = spec.kinds.get(kind)
        if name is not None:
            declared = spec.topics.get(name) if kind is Kind.TOPICS else spec.queues.get(name)
            line = None if declared is None else declared.line
        if line is not None:
            plan.problems.append(Problem(line, error.message, error.hint))
    if prune:
        who = state.caller.principal
        for kind in sorted(state.incomplete & spec.kinds.keys()):
            what = "AMQP entries" if kind is Kind.AMQP else kind
            plan.warnings.append(f"only the {what} that {who} can list are pruned; others may exist")
        if Kind.TOPICS in spec.kinds and Kind.QUEUES in state.incomplete:
            plan.warnings.append(f"queue policies that {who} cannot list do not protect their dead-letter topics")


def _plan_topic(
    plan: Plan, name: str, topic: TopicSpec, state: State, *, queue: NamedQueue | None, prune: bool
) -> None:
    def update(step: Step, key: str, fields: Mapping[str, Difference]) -> None:
        plan.changes.append(Change(step, Kind.TOPICS, "update", name, topic.lines.get(key, topic.line), fields))

    facts = state.topics.get(name)
    replicas = topic.replication_factor or (len(facts.partitions[0].target_replicas) if facts else None)
    if replicas and int(topic.config.get("min.insync.replicas") or 0) > replicas:
        plan.warnings.append(
            f"min.insync.replicas of {name!r} exceeds the replication factor, so the effective value is {replicas}"
        )
    if facts is None:
        given: Mapping[str, object] = (
            {"partitions": topic.partitions, "replication_factor": topic.replication_factor, **topic.config}
            if queue is None
            else adoptable_topic(plan, queue, topic)
        )
        fields = {key: Difference(None, value) for key, value in given.items() if value is not None}
        plan.changes.append(Change(Step.CREATE_TOPIC, Kind.TOPICS, "create", name, topic.line, fields))
        return
    present = state.topic_configs.get(name, {})
    if is_queue_topic(name, state):
        present = _among(present, topic.config)
    if fields := _settings(plan, Kind.TOPICS, name, topic.config, present, prune=prune):
        update(Step.CONFIGURE_TOPIC, "config", fields)
    # Targets count, so that a second run leaves the moves of the first alone.
    factors = {len(partition.target_replicas) for partition in facts.partitions}
    if topic.replication_factor is not None and (others := factors - {topic.replication_factor}):
        difference = Difference(max(others), topic.replication_factor)
        update(Step.SET_REPLICATION_FACTOR, "replication_factor", {"replication_factor": difference})
    count = len(facts.partitions)
    if topic.partitions is not None and topic.partitions > count:
        update(Step.ADD_PARTITIONS, "partitions", {"partitions": Difference(count, topic.partitions)})
    elif topic.partitions is not None and topic.partitions < count:
        message = f"topic {name!r} has {count} partitions, and cannot be reduced to {topic.partitions}"
        plan.problems.append(Problem(topic.lines["partitions"], message, f"set partitions to {count} or more"))


def _plan_extra_topics(plan: Plan, spec: Spec, state: State, *, prune: bool) -> None:
    named_now = {policy.get(DEAD_LETTER_KEY) for policy in state.queues.values()}
    named_afterwards = {queue.config.get(DEAD_LETTER_KEY) for queue in spec.queues.values()}
    if Kind.QUEUES not in spec.kinds or not prune:
        named_afterwards |= named_now
    for name, facts in state.topics.items():
        if name in spec.topics or facts.is_internal or is_internal(name) or is_queue_topic(name, state):
            continue
        protection = None
        if name in named_afterwards or name.startswith(DEAD_LETTER_TOPICS):
            protection = "it holds dead letters"
        elif name in named_now:
            # Keeping it would only postpone the deletion to the next run, which nobody reviews.
            protection = "it holds dead letters"
            message = f"the file omits both the dead-letter topic {name!r} and the queue policy that names it"
            hint = f"declare the topic to keep it, or run `logcluster topic delete {name}`"
            plan.problems.append(Problem(spec.kinds[Kind.QUEUES], message, hint))
        elif name == SCHEMAS_TOPIC:
            protection = "it holds the schemas of the schema registry"
        elif state.topic_configs.get(name, {}).get(RESTORE_KEY):
            protection = "it is being restored"
        elif facts.is_read_only or name == STANDBY_JOURNAL_TOPIC:
            protection = "it belongs to the standby"
        elif (Kind.TOPICS, name) in state.denied:
            protection = f"{state.caller.principal} may not read its settings"
        if prune and protection is None:
            plan.changes.append(Change(Step.DELETE_TOPIC, Kind.TOPICS, "delete", name, spec.kinds[Kind.TOPICS]))
        else:
            plan.kept.append(Extra(Kind.TOPICS, name, protection=protection))


def _plan_queues(plan: Plan, spec: Spec, state: State, *, prune: bool) -> None:
    for group, queue in spec.queues.items():
        present = state.queues.get(group, {})
        if (Kind.QUEUES, group) in state.denied:
            continue
        if is_queue_group(group, state):
            present = _among(present, queue.config)
        if fields := _settings(plan, Kind.QUEUES, group, queue.config, present, prune=prune):
            change = Change(
                Step.CONFIGURE_QUEUE, Kind.QUEUES, "update" if present else "create", group, queue.line, fields
            )
            plan.changes.append(change)
    for group, present in state.queues.items():
        fields = {key: Difference(text, None) for key, text in present.items() if key not in OPERATIONAL_KEYS}
        if group in spec.queues or not fields or is_queue_group(group, state):
            continue
        if prune:
            line = spec.kinds[Kind.QUEUES]
            plan.changes.append(Change(Step.CONFIGURE_QUEUE, Kind.QUEUES, "delete", group, line, fields))
        else:
            plan.kept.append(Extra(Kind.QUEUES, group))


def _among(present: Mapping[str, str], wanted: Mapping[str, str | None]) -> dict[str, str]:
    """An AMQP queue depends on the settings of its topic and group, so those that the file omits are never reset."""
    return {key: text for key, text in present.items() if key in wanted}


def _settings(
    plan: Plan, kind: Kind, name: str, wanted: Mapping[str, str | None], present: Mapping[str, str], *, prune: bool
) -> dict[str, Difference]:
    """The settings to change. One that the file omits is reset only when pruning: a default can delete records."""
    keys: Mapping[str, ConfigKey] = CONFIG_KEYS if kind is Kind.TOPICS else GROUP_CONFIG_KEYS
    fields = {
        key: Difference(present.get(key), text)
        for key, text in wanted.items()
        if (key in present if text is None else not _is_same(keys[key], present.get(key), text))
    }
    for key in sorted(present.keys() - wanted.keys() - OPERATIONAL_KEYS):
        if prune:
            fields[key] = Difference(present[key], None)
        else:
            plan.kept.append(Extra(kind, name, key))
    return fields


def _is_same(key: ConfigKey, one: str | None, other: str) -> bool:
    if one is None:
        if key.name in CLUSTER_NAMES:  # a declared value must hold whatever the cluster's default is
            return False
        one = key.default
    if key.name == "queue.retry.errors":  # a mapping, whose keys Helm sorts
        return sorted(key.canonical(one).split(",")) == sorted(key.canonical(other).split(","))
    return key.parse(one) == key.parse(other)
