"""Partition assignment: the members' subscriptions, the group's target, and how each member converges on its target.

When members, subscriptions or topics change, a new group epoch starts, and an assignor computes a new target
(`rebalance`). Nothing else changes at that point. Each member converges through its own heartbeats, without a barrier
(`reconcile`). The table is in docs/protocol/groups.md.

    keep   = assigned partitions that are in the target
    revoke = assigned partitions that are not in the target, and revoked ones that the member still owns
    add    = target partitions that the member does not keep and no other member holds

A partition leaves its owner in two steps. First the member is notified, and the partition moves from assigned to
revoking. Then a heartbeat whose `owned` omits the partition frees it. Omitting a partition that was not revoked frees
nothing: the heartbeat may have been sent before the assignment and delayed, and its sender may be reading the partition
by now. For the same reason, `owned` counts only if its sender has seen the newest version of its assignment (`lead`). A
partition can be assigned and revoked between two responses with the same member epoch.

Members that have left temporarily are the exception. They read nothing, so a partition that a new target takes from
them is free at once.

Source: KIP-848 and Kafka's CurrentAssignmentBuilder. In Kafka, a member must release all revoked partitions before any
is free. Here, each partition is free as soon as it is released.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass, replace

from logcluster.core.coordinators.groups.assignors.reader import Reader, Target
from logcluster.core.coordinators.groups.assignors.registry import ASSIGNORS, wished_assignor
from logcluster.core.coordinators.groups.draft import Draft
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.records import (
    CurrentRecord,
    CurrentValue,
    MemberState,
    MemberValue,
    TargetRecord,
    TargetValue,
    TopicSize,
)
from logcluster.core.coordinators.groups.requests import Subscription, SubscriptionChange, Topics
from logcluster.core.coordinators.groups.starts import follow_topics
from logcluster.model.errors import InvalidRegularExpression, InvalidRequest
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.limits import TOPIC_REGEX_LENGTH_MAX

# -- what members read -------------------------------------------------------------------------------------------------

TOPICS_NAMED_MAX = 5
"""In a reason; of the others it says how many."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscriptions:
    """The topics that a whole group subscribes to, by name, by regular expression, or both.

    A name without a topic is not an error. The topic may be created later, and `on_metadata_changed` then notifies the
    group. Topics are identified by ID, so a topic that is recreated with the same name is a different one.

    Args:
        by_member: the topics of each member.
        topics: all topics with their sizes, ordered by name.
    """

    by_member: Mapping[str, frozenset[TopicId]]
    topics: Mapping[TopicId, TopicSize]


def checked_subscription(
    subscription: Subscription | SubscriptionChange, topics: Topics, *, before: Subscription | None = None
) -> Subscription:
    """Put a subscription into its one form: names sorted, each once, no empty expression.

    Args:
        before: what a change is about.

    Raises:
        InvalidRequest: it names nothing, or has an empty name.
        InvalidRegularExpression: the expression is too long or cannot be used.
    """
    is_change = isinstance(subscription, SubscriptionChange)
    if isinstance(subscription, SubscriptionChange):
        subscription = _changed(before or Subscription(), subscription)
    names = tuple(sorted(set(subscription.topics)))
    regex = subscription.topic_regex or None
    if not names and regex is None and not is_change:
        raise InvalidRequest(
            "the subscription is empty", hint="subscribe to at least one topic or to a regular expression"
        )
    if "" in names:
        raise InvalidRequest("the subscription contains an empty topic name")
    if regex is not None:
        if len(regex) > TOPIC_REGEX_LENGTH_MAX:
            raise InvalidRegularExpression(
                f"the regular expression has {len(regex)} characters, but the limit is {TOPIC_REGEX_LENGTH_MAX}"
            )
        topics.matching(regex)
    return Subscription(topics=names, topic_regex=regex)


def _changed(before: Subscription, change: SubscriptionChange) -> Subscription:
    return Subscription(
        topics=before.topics if change.topics is None else change.topics,
        topic_regex=before.topic_regex if change.topic_regex is None else change.topic_regex,
    )


def read_subscriptions(members: Mapping[str, MemberValue], topics: Topics) -> Subscriptions:
    """Look up what every member reads, and may read; equal subscriptions are looked up once."""
    known: dict[tuple[tuple[str, ...], str | None, Hashable], frozenset[TopicId]] = {}
    sizes: dict[str, TopicSize] = {}
    by_member: dict[str, frozenset[TopicId]] = {}
    for member_id in sorted(members):
        member = members[member_id]
        subscription = (member.topics, member.topic_regex, topics.reader(member))
        if subscription not in known:
            found = _look_up(member, topics)
            sizes.update((size.topic, size) for size in found)
            known[subscription] = frozenset(size.topic_id for size in found)
        by_member[member_id] = known[subscription]
    return Subscriptions(by_member=by_member, topics={sizes[name].topic_id: sizes[name] for name in sorted(sizes)})


def _look_up(member: MemberValue, topics: Topics) -> list[TopicSize]:
    names = set(member.topics)
    if member.topic_regex is not None:
        names.update(topics.matching(member.topic_regex))
    reader = topics.reader(member)
    sizes: list[TopicSize] = []
    for name in sorted(names):
        size = topics.size(name)
        if size is not None and topics.may_read(reader, name):
            topic_id, partitions = size
            sizes.append(TopicSize(topic=name, topic_id=topic_id, partitions=partitions))
    return sizes


def difference(before: Mapping[TopicId, TopicSize], after: Mapping[TopicId, TopicSize]) -> str:
    """Describe how the topics of a group changed, for the group's events."""
    changes = [f"{size.topic} was removed" for topic_id, size in before.items() if topic_id not in after]
    changes += [f"{size.topic} was added" for topic_id, size in after.items() if topic_id not in before]
    changes += [
        f"{size.topic} changed from {before[topic_id].partitions} to {size.partitions} partitions"
        for topic_id, size in after.items()
        if topic_id in before and before[topic_id].partitions != size.partitions
    ]
    changes.sort(key=lambda change: change.partition(" ")[0])  # by name; a recreated topic is first removed
    more = len(changes) - TOPICS_NAMED_MAX
    return ", ".join(changes[:TOPICS_NAMED_MAX]) + (f", and {more} more changes" if more > 0 else "")


# -- a new target ------------------------------------------------------------------------------------------------------


def rebalance(draft: Draft, topics: Topics, *, reason: str, is_due: bool) -> None:
    """Begin a new group epoch if there is a reason to, and make its target assignment.

    Args:
        reason: for people.
        is_due: members or subscriptions have changed; otherwise only topics and rights can be the reason.
    """
    _assign(draft, topics, reason=reason, is_due=is_due)
    follow_topics(draft, topics)


def _assign(draft: Draft, topics: Topics, *, reason: str, is_due: bool) -> None:
    members = draft.group.members
    if not members:
        if is_due:
            _note_empty(draft)
        return
    subscriptions = read_subscriptions(members, topics)
    if not is_due:
        reason = difference(draft.value.topics, subscriptions.topics) or _lost_rights(draft.group, subscriptions)
        if not reason and len({topics.reader(member) for member in members.values()}) < 2:
            return  # none may read more than the others
    assignor = wished_assignor((members[member_id].assignor for member_id in sorted(members)), draft.value.assignor)
    readers = {
        member_id: Reader(topics=subscribed, has=_target_of(draft.group, member_id))
        for member_id, subscribed in subscriptions.by_member.items()
    }
    sizes = {topic_id: size.partitions for topic_id, size in subscriptions.topics.items()}
    target = ASSIGNORS[assignor](readers, sizes)
    if not is_due:
        if not reason and all(target[member_id] == _target_of(draft.group, member_id) for member_id in target):
            return
        reason = reason or "members are now allowed to read more topics"
        draft.event("topics-changed", reason)
    moved = _moved_count(draft, target)
    epoch = draft.value.group_epoch + 1
    draft.set_value(
        replace(
            draft.value,
            group_epoch=epoch,
            assignment_epoch=epoch,
            assignor=assignor,
            empty_since_ms=None,
            topics=subscriptions.topics,
            generation=None,
        )
    )
    _put_targets(draft, target, subscriptions.topics)
    _stand_in_for_the_away(draft)
    counts = {member_id: len(target[member_id]) for member_id in sorted(target)}
    draft.event("rebalanced", reason, partition_counts=counts, moved=moved)


def _lost_rights(group: Group, subscriptions: Subscriptions) -> str:
    """Say for people who is to read what it may not read any more; empty: nobody."""
    for member_id in sorted(group.targets):
        target, may_read = group.targets[member_id], subscriptions.by_member.get(member_id, frozenset())
        for topic_id, name in target.topic_names.items():
            if topic_id not in may_read:
                return f"member {member_id} is no longer allowed to read {name}"
    return ""


def _note_empty(draft: Draft) -> None:
    epoch = draft.value.group_epoch + 1
    draft.set_value(
        replace(draft.value, group_epoch=epoch, assignment_epoch=epoch, empty_since_ms=draft.wall_ms, topics={})
    )


def _target_of(group: Group, member_id: str) -> frozenset[TopicIdPartition]:
    target = group.targets.get(member_id)
    return frozenset() if target is None else target.partitions


def _moved_count(draft: Draft, target: Target) -> int:
    """How many partitions were meant for another member until now, one that is gone included."""
    owners: dict[TopicIdPartition, str] = {}
    for group in (draft.before, draft.group):
        for member_id in sorted(group.targets):
            owners.update(dict.fromkeys(group.targets[member_id].partitions, member_id))
    return sum(
        1
        for member_id, partitions in target.items()
        for partition in partitions
        if owners.get(partition, member_id) != member_id
    )


def _put_targets(draft: Draft, target: Target, topics: Mapping[TopicId, TopicSize]) -> None:
    for member_id, partitions in target.items():
        before = draft.group.targets.get(member_id)
        names = {topic_id: topics[topic_id].topic for topic_id in sorted({item.topic_id for item in partitions})}
        value = TargetValue(partitions=partitions, topic_names=names)
        if value != before:
            draft.put(TargetRecord(group=draft.group.name, member_id=member_id, value=value))


def _stand_in_for_the_away(draft: Draft) -> None:
    for member_id in sorted(draft.group.members):
        current = draft.group.currents.get(member_id)
        if current is not None and current.is_away:
            value = stand_in(current, draft.group.targets[member_id])
            if value != current:
                draft.put(CurrentRecord(group=draft.group.name, member_id=member_id, value=value))


# -- leading a member to its target ------------------------------------------------------------------------------------


def reconcile(
    current: CurrentValue,
    target: TargetValue,
    *,
    target_epoch: int,
    owned: frozenset[TopicIdPartition] | None,
    is_free: Callable[[TopicIdPartition], bool],
) -> CurrentValue:
    """Decide what a member that is in touch has from now on; `current` itself when nothing changes.

    Args:
        owned: what the member says it has; None: it does not say, so nothing that it was told to give up is free.
        is_free: whether nobody else holds a partition.
    """
    if current.state == "stable" and current.member_epoch == target_epoch:
        return current
    keep = {partition: epoch for partition, epoch in current.assigned.items() if partition in target.partitions}
    revoking = {
        partition: epoch for partition, epoch in current.revoking.items() if owned is None or partition in owned
    }
    # ablation two-step-revocation: skip
    revoking.update(
        (partition, epoch) for partition, epoch in current.assigned.items() if partition not in target.partitions
    )
    if revoking:
        return _revised(current, target, "revoking", current.member_epoch, keep, revoking)
    missing = sorted(target.partitions - keep.keys())
    add = [partition for partition in missing if is_free(partition)]
    state: MemberState = "stable" if len(add) == len(missing) else "waiting"
    return _revised(current, target, state, target_epoch, keep | dict.fromkeys(add, target_epoch), {})


def stand_in(current: CurrentValue, target: TargetValue) -> CurrentValue:
    """Act for a member that is away: it reads nothing, so what the target does not keep for it is free at once."""
    keep = {partition: epoch for partition, epoch in current.assigned.items() if partition in target.partitions}
    state: MemberState = "stable" if len(keep) == len(target.partitions) else "waiting"
    return _revised(current, target, state, current.member_epoch, keep, {})


def _revised(
    current: CurrentValue,
    target: TargetValue,
    state: MemberState,
    member_epoch: int,
    assigned: Mapping[TopicIdPartition, int],
    revoking: Mapping[TopicIdPartition, int],
) -> CurrentValue:
    if (current.state, current.member_epoch, current.assigned, current.revoking) == (
        state,
        member_epoch,
        assigned,
        revoking,
    ):
        return current
    topic_ids = sorted({partition.topic_id for partition in (*assigned, *revoking)})
    names: Mapping[TopicId, str] = {**current.topic_names, **target.topic_names}
    return CurrentValue(
        member_epoch=member_epoch,
        previous_member_epoch=current.member_epoch,
        state=state,
        assigned=dict(sorted(assigned.items())),
        revoking=dict(sorted(revoking.items())),
        topic_names={topic_id: names[topic_id] for topic_id in topic_ids},
        is_away=current.is_away,
        version=current.version + 1,
    )


def lead(
    draft: Draft, member_id: str, *, owned: frozenset[TopicIdPartition] | None, version: int | None = None
) -> None:
    """Reconcile the member with its target; see `reconcile`.

    Args:
        version: of its assignment that the member has heard of; `owned` from before the newest one says nothing. None:
            the member does not say, and is taken at its word.
    """
    current = draft.group.currents[member_id]
    # ablation owned-of-the-newest-assignment: False
    if version is not None and version != current.version:
        owned = None
    holders = draft.group.holders
    value = reconcile(
        current,
        draft.group.targets[member_id],
        target_epoch=draft.value.assignment_epoch,
        owned=owned,
        # ablation partition-is-free-first: lambda partition: True
        is_free=lambda partition: holders.get(partition, member_id) == member_id,
    )
    if value is not current:
        draft.put(CurrentRecord(group=draft.group.name, member_id=member_id, value=value))
