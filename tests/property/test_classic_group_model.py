"""A classic group under members that join, lose answers, leave, crash and come back keeps its promises.

The members follow the protocol as Kafka's clients do. Any of their requests may be refused by the log, or be answered
without the answer coming through; coordinators fail over to what the newest records make of the group. After each step:
every invariant of `check`; a generation has one member that assigns, and one assignment; everybody in it has joined
since the one before, or is a static member that is away; nobody commits with a generation that is over. Left alone,
those who live come to one generation in which each has an assignment, and all others are gone.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field

from hypothesis import HealthCheck, settings, strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from logcluster.core.coordinators.groups.classic_requests import (
    ClassicHeartbeat,
    JoinGroup,
    JoinResult,
    LeaveGroup,
    LeavingMember,
    SyncGroup,
    SyncResult,
)
from logcluster.core.coordinators.groups.coordinator import GroupCoordinator
from logcluster.core.coordinators.groups.draft import key_of
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.requests import CommitItem, CommitOffsets, GroupSettings
from logcluster.model.errors import (
    FencedInstanceId,
    IllegalGeneration,
    LogClusterError,
    MemberIdRequired,
    RebalanceInProgress,
    UnknownMemberId,
)
from logcluster.model.ids import TopicId

SETTINGS = GroupSettings(members_max=8, events_max=10, initial_rebalance_delay_ms=300)
SESSION_MS, REBALANCE_MS = 5_000, 8_000
OUTCOMES = st.sampled_from(["answered", "answered", "answered", "lost", "refused"])
PROTOCOLS = {"both": ("range", "sticky"), "sticky": ("sticky",), "other order": ("sticky", "range")}


class OneTopic:
    def matching(self, _regex):
        return []

    def size(self, name):
        return (TopicId(b"t" * 16), 100) if name == "t" else None

    def name(self, _topic_id):
        return "t"


class Refused(Exception):
    """The log took no record."""


@dataclass
class Client:
    """A member as it sees itself.

    Attributes:
        phase: it has to join, waits for that, has to sync, waits for that, or is a member.
        waiting: the request whose answer it waits for.
        led: what it assigns, when it leads: names of members.
    """

    name: str
    instance_id: str | None
    protocols: tuple[str, ...]
    knows_ids: bool
    metadata: bytes = b"a"
    member_id: str = ""
    generation: int = -1
    phase: str = "out"
    led: tuple[str, ...] | None = None
    assignment: bytes = b""
    waiting: JoinGroup | SyncGroup | None = None
    had: set = field(default_factory=set)
    """Generations that it was a member of, with its member ids."""


class World:
    def __init__(self):
        self.coordinator = GroupCoordinator(SETTINGS, OneTopic)
        self.group = Group("g")
        self.store = {}
        self.clients = {}
        self.made = 0
        self.now_ms = 0
        self.assigners = {}
        self.assignments = {}
        self.joined = set()
        """Member ids that have joined since the newest generation began."""

    # -- what the runtime does ---------------------------------------------------------------------------------------

    def accept(self, result, outcome="answered"):
        if outcome == "refused" and result.records:
            raise Refused
        before = self.group.epoch, set(self.group.classic_members)
        for record in result.records:
            self.group.replay(record)
            if record.value is None:
                self.store.pop(key_of(record), None)
            else:
                self.store[key_of(record)] = record
        if result.on_appended is not None:
            result.on_appended()
        self.group.check()
        if self.group.epoch > before[0] and self.group.classic_members:
            self.note_generation(before[1])
        return result.response

    def note_generation(self, before):
        for member_id, member in self.group.classic_members.items():
            is_away = member.instance_id is not None and member_id in before
            assert member_id in self.joined or is_away, f"{member_id} is in a generation that it did not join"
        self.joined.clear()

    def expire(self):
        for _ in range(30):
            deadline_ms = self.group.next_deadline_ms()
            if deadline_ms is None or deadline_ms > self.now_ms:
                return
            self.accept(self.coordinator.expire(self.group, self.now_ms, self.now_ms))
        raise AssertionError(f"something stays due: {self.group.describe()}")

    def pass_time(self, ms):
        self.now_ms += ms
        self.expire()

    def fail_over(self):
        before = self.group
        self.group = Group("g")
        for key in sorted(self.store, key=repr):
            self.group.replay(self.store[key])
        assert self.group.describe() == before.describe()
        self.group.on_loaded(self.now_ms)
        self.group.check()
        self.joined.clear()
        for client in self.clients.values():
            if client.waiting is not None:
                client.waiting = None
                client.phase = "out"

    # -- what clients do ---------------------------------------------------------------------------------------------

    def add(self, instance_id, protocols, knows_ids):
        self.made += 1
        client = Client(f"c{self.made:02}", instance_id, protocols, knows_ids)
        self.clients[client.name] = client
        return client

    def step(self, client, outcome="answered"):
        """The next thing that a client does."""
        try:
            match client.phase:
                case "out":
                    self.join(client, outcome)
                case "joining":
                    answer = self.accept(self.coordinator.join_outcome(self.group, client.waiting))
                    self.hear_joined(client, answer)
                case "joined" | "syncing":
                    self.sync(client, outcome)
                case "in":
                    self.beat(client)
        except Refused:
            pass
        except FencedInstanceId:
            del self.clients[client.name]
        except UnknownMemberId, IllegalGeneration:
            client.member_id, client.phase, client.waiting = "", "out", None
        except RebalanceInProgress:
            client.phase, client.waiting = "out", None

    def join(self, client, outcome):
        is_newcomer = not client.member_id
        if is_newcomer:
            self.made += 1
        request = JoinGroup(
            group="g",
            member_id=client.member_id or f"{client.name}.{self.made}",
            instance_id=client.instance_id,
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=REBALANCE_MS,
            protocol_type="consumer",
            protocols=tuple((name, client.metadata) for name in client.protocols),
            must_know_member_id=client.knows_ids,
            can_skip_assignment=client.knows_ids,
        )
        result = self.coordinator.join(self.group, request, self.now_ms, self.now_ms, is_newcomer=is_newcomer)
        answer = self.accept(result, outcome)
        if request.member_id in self.group.rounds.joined:
            self.joined.add(request.member_id)
        if outcome == "lost":
            self.accept(self.coordinator.withdraw(self.group, request, self.now_ms, self.now_ms))
            return
        if isinstance(answer, MemberIdRequired):
            client.member_id = request.member_id
            return
        client.waiting, client.phase = request, "joining"
        self.hear_joined(client, answer)

    def hear_joined(self, client, answer):
        if answer is None:
            return
        assert isinstance(answer, JoinResult)
        client.member_id, client.generation = answer.member_id, answer.generation
        client.phase, client.waiting, client.led = "joined", None, None
        client.had.add((answer.generation, answer.member_id))
        if answer.leader_id == answer.member_id and not answer.skips_assignment:
            client.led = tuple(member.member_id for member in answer.members)
            assert answer.member_id in client.led
            first = self.assigners.setdefault(answer.generation, answer.member_id)
            assert first == answer.member_id, f"{first} and {answer.member_id} lead generation {answer.generation}"

    def sync(self, client, outcome):
        self.made += 1
        assignments = {member_id: b"%d %s" % (self.made, member_id.encode()) for member_id in client.led or ()}
        request = SyncGroup(
            group="g",
            member_id=client.member_id,
            instance_id=client.instance_id,
            generation=client.generation,
            assignments=assignments,
        )
        answer = self.accept(self.coordinator.sync(self.group, request, self.now_ms, self.now_ms), outcome)
        if answer is not None:
            assert isinstance(answer, SyncResult)
            number = answer.assignment.partition(b" ")[0]
            if number:
                assert self.assignments.setdefault(client.generation, number) == number, "two assignments"
        if outcome == "lost":
            self.accept(self.coordinator.withdraw(self.group, request, self.now_ms, self.now_ms))
        elif answer is None:
            client.phase, client.waiting = "syncing", request
        else:
            client.phase, client.waiting, client.assignment = "in", None, answer.assignment

    def beat(self, client):
        request = ClassicHeartbeat(
            group="g", member_id=client.member_id, generation=client.generation, instance_id=client.instance_id
        )
        error = self.accept(self.coordinator.classic_heartbeat(self.group, request, self.now_ms, self.now_ms))
        if error is not None:
            raise error

    def leave(self, client):
        """As a client that is closed; static ones say nothing."""
        self.drop(client)
        if client.member_id and client.instance_id is None:
            request = LeaveGroup(group="g", members=(LeavingMember(member_id=client.member_id),))
            self.accept(self.coordinator.leave(self.group, request, self.now_ms, self.now_ms))

    def drop(self, client):
        """A client dies, and its connections break."""
        del self.clients[client.name]
        if client.waiting is not None:
            self.accept(self.coordinator.withdraw(self.group, client.waiting, self.now_ms, self.now_ms))

    def commit(self, member_id, generation):
        item = CommitItem(topic="t", topic_id=None, partition=0, offset=1)
        request = CommitOffsets(group="g", member_id=member_id, member_epoch=generation, items=(item,))
        try:
            result = self.coordinator.commit(self.group, request, self.now_ms, self.now_ms)
        except LogClusterError as error:
            return error
        return result.response.errors[0]

    def settle(self):
        """Nothing is lost any more, and everybody comes regularly."""
        for _ in range(60):
            for client in list(self.clients.values()):
                self.step(client)
            self.pass_time(700)
        states = {client.name: (client.phase, client.generation) for client in self.clients.values()}
        assert set(states.values()) <= {("in", self.group.epoch)}, f"{states} {self.group.describe()}"
        assert sorted(self.group.classic_members) == sorted(client.member_id for client in self.clients.values())
        assert self.group.state == ("stable" if self.clients else "empty")
        for client in self.clients.values():
            assert client.assignment, f"{client} reads nothing"
            assert self.commit(client.member_id, client.generation) is None


class ClassicGroupModel(RuleBasedStateMachine):
    @initialize()
    def start(self):
        self.world = World()

    def some_client(self, data):
        return self.world.clients[data.draw(st.sampled_from(sorted(self.world.clients)))]

    @rule(
        instance_id=st.sampled_from([None, None, "i", "j"]),
        protocols=st.sampled_from(sorted(PROTOCOLS)),
        knows_ids=st.booleans(),
        outcome=OUTCOMES,
    )
    def begin(self, instance_id, protocols, knows_ids, outcome):
        if len(self.world.clients) < 5:
            self.world.step(self.world.add(instance_id, PROTOCOLS[protocols], knows_ids), outcome)

    @precondition(lambda self: self.world.clients)
    @rule(data=st.data(), outcome=OUTCOMES)
    def step(self, data, outcome):
        self.world.step(self.some_client(data), outcome)

    @rule(times=st.integers(1, 3))
    def all_step(self, times):
        for _ in range(times):
            for client in list(self.world.clients.values()):
                self.world.step(client)
            self.world.pass_time(300)

    @precondition(lambda self: self.world.clients)
    @rule(data=st.data(), metadata=st.sampled_from([b"a", b"b"]))
    def want_something_else(self, data, metadata):
        client = self.some_client(data)
        client.metadata = metadata
        if client.phase == "in":
            client.phase = "out"

    @precondition(lambda self: self.world.clients)
    @rule(data=st.data(), is_closed=st.booleans())
    def end(self, data, is_closed):
        client = self.some_client(data)
        if is_closed:
            self.world.leave(client)
        else:
            self.world.drop(client)

    @precondition(lambda self: any(client.instance_id for client in self.world.clients.values()))
    @rule(data=st.data())
    def restart(self, data):
        """A static member dies, and comes back at once."""
        static = sorted(name for name, client in self.world.clients.items() if client.instance_id)
        old = self.world.clients[data.draw(st.sampled_from(static))]
        self.world.drop(old)
        new = self.world.add(old.instance_id, old.protocols, old.knows_ids)
        new.metadata = old.metadata
        self.world.step(new)

    @precondition(lambda self: any(client.phase == "in" for client in self.world.clients.values()))
    @rule(data=st.data())
    def work_for_long(self, data):
        """A member only says that it lives, for longer than the others have to wait for it."""
        members = sorted(name for name, client in self.world.clients.items() if client.phase == "in")
        client = self.world.clients[data.draw(st.sampled_from(members))]
        for _ in range(REBALANCE_MS // 2_000 + 1):
            with suppress(LogClusterError):
                self.world.beat(client)
            self.world.pass_time(2_000)

    @rule(ms=st.sampled_from([1, 299, 300, 2_000, 5_000, 8_000]))
    def pass_time(self, ms):
        self.world.pass_time(ms)

    @rule()
    def fail_over(self):
        self.world.fail_over()

    @rule()
    def settle(self):
        self.world.settle()

    @invariant()
    def nobody_commits_with_a_generation_that_is_over(self):
        for client in self.world.clients.values():
            for generation, member_id in client.had:
                if generation != self.world.group.epoch or member_id not in self.world.group.classic_members:
                    error = self.world.commit(member_id, generation)
                    assert error is not None, f"{member_id} commits with generation {generation}"
                    assert error.definite

    def teardown(self):
        if hasattr(self, "world"):
            self.world.settle()


TestClassicGroupModel = ClassicGroupModel.TestCase
TestClassicGroupModel.settings = settings(
    max_examples=60, stateful_step_count=50, deadline=None, suppress_health_check=list(HealthCheck)
)
