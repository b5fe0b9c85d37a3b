"""One consumer group: the state built from its records, and the sessions of its members.

Recorded state changes only in `replay`. The same method maintains derived indexes (the owner of each partition, and the
members that are not at their target), for any order of records. `check` rebuilds the indexes and compares them.
`records` defines the records, and the handlers are in `members`, `offsets` and `admin`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TypeVar, assert_never

from logcluster.core.coordinators.groups.classic_rounds import Round, Rounds
from logcluster.core.coordinators.groups.records import (
    ClassicMemberRecord,
    ClassicMemberValue,
    CurrentRecord,
    CurrentValue,
    EventRecord,
    EventValue,
    GroupRecord,
    GroupStateRecord,
    GroupValue,
    MemberRecord,
    MemberValue,
    OffsetRecord,
    OffsetValue,
    PendingOffsetRecord,
    PendingOffsetValue,
    TargetRecord,
    TargetValue,
)
from logcluster.core.coordinators.groups.requests import GroupKind, GroupState
from logcluster.core.coordinators.groups.sessions import Sessions
from logcluster.core.coordinators.groups.sizes import GROUP_BYTES, ITEM_BYTES, size_of, size_of_metadata
from logcluster.core.coordinators.machine import Entity
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.invariants import InvariantViolation, invariant

Key = TypeVar("Key")
Value = TypeVar("Value")
AnyMember = TypeVar("AnyMember", MemberValue, ClassicMemberValue)


class Group(Entity[GroupStateRecord]):
    """The entity of the group coordinator.

    Attributes:
        value: None if the group does not exist.
        members: members with server-side assignment.
        classic_members: members with client-side assignment. A group has only one kind at a time.
        holders: the owner of each partition that is assigned or not yet released.
        instances: member IDs by instance ID.
        unsettled: members that are not at their target.
        pending: offsets of open transactions, by producer ID.
        unstable: for each partition with a pending offset, the producer ID of the transaction.
        sessions: not recorded. They restart with every leadership.
        rounds: the rebalance state of classic members; not recorded.
        must_look_at_topics: topics may have changed since the last leadership; not recorded.
        unsubscribed_since_ms: by topic, the first of the consecutive sweeps that found no subscriber; not recorded.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.value: GroupValue | None = None
        self.members: dict[str, MemberValue] = {}
        self.classic_members: dict[str, ClassicMemberValue] = {}
        self.targets: dict[str, TargetValue] = {}
        self.currents: dict[str, CurrentValue] = {}
        self.offsets: dict[TopicIdPartition, OffsetValue] = {}
        self.events: dict[int, EventValue] = {}
        self.holders: dict[TopicIdPartition, str] = {}
        self.instances: dict[str, str] = {}
        self.unsettled: set[str] = set()
        self.pending: dict[int, dict[TopicIdPartition, PendingOffsetValue]] = {}
        self.unstable: dict[TopicIdPartition, int] = {}
        self.sessions = Sessions()
        self.rounds = Rounds()
        self.must_look_at_topics = False
        self.unsubscribed_since_ms: dict[TopicId, int] = {}
        self._stored_bytes = GROUP_BYTES

    @property
    def memory_bytes(self) -> int:
        rounds = self.rounds
        size = self._stored_bytes + ITEM_BYTES * (len(rounds.promised) + len(rounds.owners))
        return size if rounds.round is None else size + sum(map(size_of_metadata, rounds.joined.values()))

    @property
    def owner(self) -> str:
        """The user of the first member."""
        for member in (self.members or self.classic_members or self.rounds.joined).values():
            return member.principal
        return ""

    @property
    def key_count(self) -> int:
        """How many records it has in storage; 0: it does not exist."""
        count = len(self.members) + len(self.targets) + len(self.currents) + len(self.offsets) + len(self.events)
        return count + len(self.classic_members) + len(self.unstable) + (0 if self.value is None else 1)

    @property
    def kind(self) -> GroupKind:
        """Who assigns partitions to its members, or did so last."""
        if self.rounds.joined or (self.value is not None and self.value.generation is not None):
            return "classic"
        return "consumer"

    @property
    def member_count(self) -> int:
        """Members of either kind, with those that are about to join for the first time."""
        newcomers = sum(1 for member_id in self.rounds.joined if member_id not in self.classic_members)
        return len(self.members) + len(self.classic_members) + newcomers

    @property
    def epoch(self) -> int:
        """The group epoch; 0 when it does not exist."""
        return 0 if self.value is None else self.value.group_epoch

    @property
    def state(self) -> GroupState:
        """What people are shown; see docs/protocol/groups.md."""
        if self.value is None or not (self.members or self.classic_members):
            return "empty"
        generation = self.value.generation
        if self.value.assignment_epoch < self.value.group_epoch or (generation is not None and generation.is_over):
            return "assigning"
        return "reconciling" if self.unsettled else "stable"

    def replay(self, record: GroupStateRecord) -> None:
        """Take over what a record says."""
        match record:
            case GroupRecord():
                self.value = record.value
            case MemberRecord():
                self._replay_member(self.members, record.member_id, record.value)
            case ClassicMemberRecord():
                self._replay_member(self.classic_members, record.member_id, record.value)
            case TargetRecord():
                self._put(self.targets, record.member_id, record.value)
                self._note_settled(record.member_id)
            case CurrentRecord():
                self._replay_current(record.member_id, record.value)
            case OffsetRecord():
                self._put(self.offsets, record.partition, record.value)
            case PendingOffsetRecord():
                self._replay_pending(record.producer_id, record.partition, record.value)
            case EventRecord():
                self._put(self.events, record.sequence, record.value)
            case _:
                assert_never(record)

    def _put(self, values: dict[Key, Value], key: Key, value: Value | None) -> None:
        self._stored_bytes += size_of(value) - size_of(values.get(key))
        if value is None:
            values.pop(key, None)
        else:
            values[key] = value

    def _replay_member(self, members: dict[str, AnyMember], member_id: str, value: AnyMember | None) -> None:
        before = members.get(member_id)
        if before is not None and before.instance_id is not None and self.instances[before.instance_id] == member_id:
            del self.instances[before.instance_id]
        self._put(members, member_id, value)
        if value is None:
            self.sessions.drop(member_id)
        elif value.instance_id is not None:
            self.instances[value.instance_id] = member_id

    def _replay_current(self, member_id: str, value: CurrentValue | None) -> None:
        before = self.currents.get(member_id)
        if before is not None:
            for partition in (*before.assigned, *before.revoking):
                if self.holders.get(partition) == member_id:
                    del self.holders[partition]
        self._put(self.currents, member_id, value)
        if value is not None:
            self.holders.update(dict.fromkeys((*value.assigned, *value.revoking), member_id))
        self._note_settled(member_id)

    def _replay_pending(self, producer_id: int, partition: TopicIdPartition, value: PendingOffsetValue | None) -> None:
        offsets = self.pending.setdefault(producer_id, {})
        self._put(offsets, partition, value)
        if not offsets:
            del self.pending[producer_id]
        if value is not None:
            self.unstable[partition] = producer_id
        elif self.unstable.get(partition) == producer_id:
            del self.unstable[partition]

    def _note_settled(self, member_id: str) -> None:
        current, target = self.currents.get(member_id), self.targets.get(member_id)
        if (current is None and target is None) or _is_at_target(current, target):
            self.unsettled.discard(member_id)
        else:
            self.unsettled.add(member_id)

    def on_loaded(self, now_ms: int) -> None:
        """Give every member a whole session, and a whole time for giving up what it was told to."""
        self.sessions = Sessions()
        self.must_look_at_topics = bool(self.members)
        self.unsubscribed_since_ms = {}
        for member_id in sorted(self.members):
            member = self.members[member_id]
            self.sessions.heard(member_id, now_ms=now_ms, timeout_ms=member.session_timeout_ms)
            if self.currents[member_id].revoking:
                self.sessions.revoke_until(member_id, now_ms + member.rebalance_timeout_ms)
        self.rounds = Rounds()
        if self.classic_members:
            self._resume_generation(now_ms)

    def _resume_generation(self, now_ms: int) -> None:
        """Let a classic group go on where it was: its members notice nothing, unless they have to come together."""
        for member_id in sorted(self.classic_members):
            timeout_ms = self.classic_members[member_id].session_timeout_ms
            self.sessions.heard(member_id, now_ms=now_ms, timeout_ms=timeout_ms)
        assert self.value is not None
        assert self.value.generation is not None
        deadline_ms = now_ms + self.rebalance_timeout_ms
        if self.value.generation.is_over:
            reason = self.value.generation.reason
            self.rounds.round = Round(reason=reason, began_ms=now_ms, not_before_ms=now_ms, deadline_ms=deadline_ms)
        elif self.value.assignment_epoch < self.value.group_epoch:
            self.rounds.unsynced = set(self.classic_members)
            self.rounds.sync_deadline_ms = deadline_ms

    @property
    def rebalance_timeout_ms(self) -> int:
        """What the slowest classic member may need."""
        return max((member.rebalance_timeout_ms for member in self.classic_members.values()), default=0)

    def next_deadline_ms(self) -> int | None:
        """When `expire` has something to do; in the past (0) while topics have to be looked at after a load."""
        if self.must_look_at_topics:
            return 0
        if self.members or (self.rounds.is_idle and not self.rounds.unsynced):
            return self.sessions.next_deadline_ms()
        deadlines = (self.sessions.next_deadline_ms(), self.rounds.next_deadline_ms(self.classic_members))
        return min((deadline_ms for deadline_ms in deadlines if deadline_ms is not None), default=None)

    def is_at_rest(self) -> bool:
        """Without members nothing happens by itself, but for offsets that grow old: those have a sweep."""
        return not self.members and not self.classic_members and self.rounds.is_idle

    def copy(self) -> Group:
        """A group with the same records and no sessions, to be replayed ahead of this one."""
        twin = Group(self.name)
        twin.value = self.value
        twin.members = dict(self.members)
        twin.classic_members = dict(self.classic_members)
        twin.targets = dict(self.targets)
        twin.currents = dict(self.currents)
        twin.offsets = dict(self.offsets)
        twin.events = dict(self.events)
        twin.holders = dict(self.holders)
        twin.instances = dict(self.instances)
        twin.unsettled = set(self.unsettled)
        twin.pending = {producer_id: dict(offsets) for producer_id, offsets in self.pending.items()}
        twin.unstable = dict(self.unstable)
        twin._stored_bytes = self._stored_bytes
        return twin

    def removal(self) -> tuple[GroupStateRecord, ...]:
        """Records that remove every key of the group."""
        name = self.name
        records: list[GroupStateRecord] = []
        records += [CurrentRecord(group=name, member_id=member_id, value=None) for member_id in sorted(self.currents)]
        records += [TargetRecord(group=name, member_id=member_id, value=None) for member_id in sorted(self.targets)]
        records += [MemberRecord(group=name, member_id=member_id, value=None) for member_id in sorted(self.members)]
        records += [
            ClassicMemberRecord(group=name, member_id=member_id, value=None)
            for member_id in sorted(self.classic_members)
        ]
        records += [OffsetRecord(group=name, partition=partition, value=None) for partition in sorted(self.offsets)]
        records += [
            PendingOffsetRecord(group=name, producer_id=producer_id, partition=partition, value=None)
            for partition, producer_id in sorted(self.unstable.items())
        ]
        records += [EventRecord(group=name, sequence=sequence, value=None) for sequence in sorted(self.events)]
        return (*records, GroupRecord(group=name, value=None))

    def check(self) -> None:
        """Check everything that must hold; linear in the number of partitions.

        Raises:
            InvariantViolation: something does not.
        """
        value = self.value
        if value is None:
            invariant(self.key_count == 0, "a group that does not exist must have no records", group=self.name)
            return
        invariant(
            0 <= value.assignment_epoch <= value.group_epoch,
            "the assignment epoch must not exceed the group epoch",
            group=self.name,
            assignment_epoch=value.assignment_epoch,
            group_epoch=value.group_epoch,
        )
        invariant(
            (value.empty_since_ms is None) == bool(self.members or self.classic_members),
            "empty_since_ms must be set if and only if the group is empty",
            group=self.name,
            empty_since_ms=value.empty_since_ms,
        )
        for what, keys in (("target", self.targets.keys()), ("current assignment", self.currents.keys())):
            invariant(keys == self.members.keys(), f"exactly the members must have a {what}", group=self.name)
        for member_id in sorted(self.members):
            _check_member(self, value, member_id)
        _check_holders(self)
        _check_targets(self)
        _check_members(self)
        _check_classic(self, value)
        _check_pending(self)
        _check_events(self, value)

    def describe(self) -> str:
        """One line for logs and transcripts: epochs, what members have, give up and miss, and committed offsets."""
        if self.value is None:
            return f"group {self.name}: does not exist"
        names = topic_names(self)
        head = f"group {self.name}: epoch {self.value.group_epoch}, {self.state}"
        members = [_member(self, member_id, names) for member_id in sorted(self.members)]
        offsets = [
            f"{label}={offset}"
            for label, offset in sorted(
                (_label(partition, names), value.offset) for partition, value in self.offsets.items()
            )
        ]
        pending = [
            f"{label}={offset} of {transactional_id}"
            for label, offset, transactional_id in sorted(
                (_label(partition, names), value.offset.offset, value.transactional_id)
                for held in self.pending.values()
                for partition, value in held.items()
            )
        ]
        parts = [head, *members]
        parts += ["offsets " + " ".join(offsets)] if offsets else []
        parts += ["pending " + " ".join(pending)] if pending else []
        return "; ".join(parts)


def _is_at_target(current: CurrentValue | None, target: TargetValue | None) -> bool:
    """Whether a member has all it is to have, and no more; one that is away is not waited for."""
    if current is None or target is None:
        return False
    return current.is_away or (current.state == "stable" and current.assigned.keys() == target.partitions)


# -- what must hold ----------------------------------------------------------------------------------------------------


def _check_member(group: Group, value: GroupValue, member_id: str) -> None:
    current, target = group.currents[member_id], group.targets[member_id]
    facts = {"group": group.name, "member_id": member_id, "current": current}
    invariant(
        0 <= current.previous_member_epoch <= current.member_epoch <= value.assignment_epoch,
        "member epochs must ascend and not exceed the assignment epoch",
        **facts,
    )
    epochs = (*current.assigned.values(), *current.revoking.values())
    invariant(
        all(0 < epoch <= current.member_epoch for epoch in epochs),
        "a partition's assignment epoch must not exceed its owner's member epoch",
        **facts,
    )
    invariant(
        not current.assigned.keys() & current.revoking.keys(),
        "a partition must not be both assigned and being revoked",
        **facts,
    )
    invariant(
        (current.state == "revoking") == bool(current.revoking),
        "a member must be revoking if and only if it has partitions to revoke",
        **facts,
    )
    invariant(
        not (current.is_away and current.revoking), "a member that is away must have no partitions to revoke", **facts
    )
    if current.state != "revoking" and current.member_epoch == value.assignment_epoch:
        have, want = current.assigned.keys(), target.partitions
        invariant(
            have <= want,
            "a member at the assignment epoch must own only partitions of its target",
            target=want,
            **facts,
        )
        invariant(
            (current.state == "stable") == (have == want),
            "a member must be stable if and only if it owns its whole target",
            target=want,
            **facts,
        )


def _check_holders(group: Group) -> None:
    holders: dict[TopicIdPartition, str] = {}
    for member_id in sorted(group.currents):
        current = group.currents[member_id]
        for partition in (*current.assigned, *current.revoking):
            other = holders.setdefault(partition, member_id)
            if other != member_id:
                raise InvariantViolation(
                    "a partition must have only one owner",
                    group=group.name,
                    partition=partition,
                    holders=(other, member_id),
                )
    invariant(holders == group.holders, "the index of owners must match the assignments", group=group.name)


def _check_targets(group: Group) -> None:
    owners: dict[TopicIdPartition, str] = {}
    for member_id in sorted(group.targets):
        for partition in sorted(group.targets[member_id].partitions):
            other = owners.setdefault(partition, member_id)
            if other != member_id:
                raise InvariantViolation(
                    "a partition must be in the target of only one member",
                    group=group.name,
                    partition=partition,
                    members=(other, member_id),
                )
    unsettled = {
        member_id
        for member_id in group.members
        if not _is_at_target(group.currents[member_id], group.targets[member_id])
    }
    invariant(
        unsettled == group.unsettled, "the index of unsettled members must match the assignments", group=group.name
    )


def _check_members(group: Group) -> None:
    instances: dict[str, str] = {}
    members: dict[str, MemberValue | ClassicMemberValue] = {**group.members, **group.classic_members}
    for member_id in sorted(members):
        instance_id = members[member_id].instance_id
        if instance_id is not None:
            other = instances.setdefault(instance_id, member_id)
            invariant(
                other == member_id,
                "an instance id must belong to only one member",
                group=group.name,
                instance_id=instance_id,
                members=(other, member_id),
            )
    invariant(instances == group.instances, "the index of instances must match the members", group=group.name)


def _check_classic(group: Group, value: GroupValue) -> None:
    generation, members = value.generation, group.classic_members
    facts = {"group": group.name, "generation": generation, "members": sorted(members)}
    is_classic = bool(members or group.rounds.joined)
    invariant(not (is_classic and group.members), "a group must use one protocol at a time", **facts)
    if generation is None:
        invariant(not members, "a group with classic members must have a generation", **facts)
        return
    invariant(not group.members, "a group with server-side assignment must have no generation", **facts)
    if not members:
        return
    invariant(
        generation.is_over or generation.leader_id in members,
        "the leader of a current generation must be a member",
        **facts,
    )
    invariant(
        generation.is_over or all(generation.protocol in dict(member.protocols) for member in members.values()),
        "every member must support the protocol of its generation",
        **facts,
    )
    invariant(
        not generation.is_over or group.rounds.round is not None,
        "a rebalance must be in progress when the generation has ended",
        **facts,
    )
    invariant(
        all(
            member_id in group.rounds.joined
            or group.sessions.get(member_id) is not None
            or member_id in group.rounds.syncing
            for member_id in members
        ),
        "a member must have a pending request or a session",
        **facts,
    )


def _check_pending(group: Group) -> None:
    unstable = [(partition, producer_id) for producer_id, offsets in group.pending.items() for partition in offsets]
    invariant(
        len(unstable) == len(dict(unstable)) and dict(unstable) == group.unstable,
        "a partition must have pending offsets of only one transaction, and their index must match",
        group=group.name,
        pending=sorted(unstable),
    )
    for producer_id, offsets in sorted(group.pending.items()):
        transactions = {(value.producer_epoch, value.number) for value in offsets.values()}
        invariant(
            len(transactions) == 1,
            "a producer must have only one open transaction",
            group=group.name,
            producer_id=producer_id,
        )


def _check_events(group: Group, value: GroupValue) -> None:
    sequences = sorted(group.events)
    invariant(
        sequences == list(range(value.next_event_sequence - len(sequences), value.next_event_sequence)),
        "the stored events must be the newest ones, without gaps",
        group=group.name,
        sequences=sequences,
        next_event_sequence=value.next_event_sequence,
    )


# -- a group in one line -----------------------------------------------------------------------------------------------


def topic_names(group: Group) -> dict[TopicId, str]:
    """Names of all topics that a group's records speak of."""
    names: dict[TopicId, str] = {partition.topic_id: value.topic for partition, value in group.offsets.items()}
    for offsets in group.pending.values():
        names.update((partition.topic_id, value.offset.topic) for partition, value in offsets.items())
    for current in group.currents.values():
        names.update(current.topic_names)
    for target in group.targets.values():
        names.update(target.topic_names)
    if group.value is not None:
        names.update((topic_id, size.topic) for topic_id, size in group.value.topics.items())
    return dict(sorted(names.items()))


def _member(group: Group, member_id: str, names: Mapping[TopicId, str]) -> str:
    current, target = group.currents.get(member_id), group.targets.get(member_id)
    if current is None or target is None:
        return f"{member_id} half loaded"
    text = f"{member_id}@{current.member_epoch} {'away' if current.is_away else current.state}"
    text += " [" + _labels(current.assigned, names) + "]"
    if current.revoking:
        text += " gives up [" + _labels(current.revoking, names) + "]"
    missing = target.partitions - current.assigned.keys()
    if missing:
        text += " misses [" + _labels(missing, names) + "]"
    return text


def _labels(partitions: Iterable[TopicIdPartition], names: Mapping[TopicId, str]) -> str:
    ordered = sorted((names.get(partition.topic_id, ""), partition) for partition in partitions)
    return " ".join(_label(partition, names) for _, partition in ordered)


def _label(partition: TopicIdPartition, names: Mapping[TopicId, str]) -> str:
    name = names.get(partition.topic_id)
    return str(partition) if name is None else f"{name}-{partition.partition}"
