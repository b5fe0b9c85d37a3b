"""One classic group at the bench: members go by short names, and have member ids that the coordinator gave them."""

from __future__ import annotations

from dataclasses import replace
from struct import pack

from logcluster.core.coordinators.groups.classic_requests import (
    ClassicHeartbeat,
    JoinGroup,
    JoinResult,
    LeaveGroup,
    LeavingMember,
    SyncGroup,
)
from logcluster.core.coordinators.groups.requests import GroupSettings
from logcluster.model.errors import LogClusterError
from support.core.group_bench import Bench

SESSION_MS = 10_000
REBALANCE_MS = 60_000
DELAY_MS = 500


def subscription(*topics: str, owned: bytes = b"") -> bytes:
    """What a consumer says when it joins; `owned` stands for what comes after the topics."""
    names = b"".join(pack(">h", len(topic)) + topic.encode() for topic in topics)
    return pack(">hi", 1, len(topics)) + names + pack(">i", len(owned)) + owned


def assignment(*partitions: str) -> bytes:
    """What a leader gives a consumer, as text ("t-0 t-1")."""
    parts = [word.rpartition("-") for word in partitions]
    body = b"".join(pack(">h", len(topic)) + topic.encode() + pack(">ii", 1, int(number)) for topic, _, number in parts)
    return pack(">hi", 1, len(parts)) + body + pack(">i", -1)


class ClassicBench(Bench):
    """Requests that have to wait give None; `outcome` and a second `sync` say what has come of them."""

    def __init__(self, settings: GroupSettings | None = None, **partitions: int) -> None:
        settings = settings or GroupSettings(initial_rebalance_delay_ms=DELAY_MS)
        super().__init__(settings, **(partitions or {"t": 4}))
        self.ids: dict[str, str] = {}
        self.asked: dict[str, JoinGroup | SyncGroup] = {}
        self.generations: dict[str, int] = {}
        self.made = 0

    def request(self, name: str, *protocols: str, **fields) -> JoinGroup:
        metadata = fields.pop("metadata", subscription("t"))
        offered = tuple((protocol, metadata) for protocol in protocols or ("range",))
        return JoinGroup(
            **{
                "group": self.group.name,
                "member_id": self.ids.get(name, ""),
                "client_id": name,
                "session_timeout_ms": SESSION_MS,
                "rebalance_timeout_ms": REBALANCE_MS,
                "protocol_type": "consumer",
                "protocols": offered,
                "must_know_member_id": False,
                **fields,
            }
        )

    def enter(self, name: str, *protocols: str, **fields):
        """Join, with the member id that it has, if it has one."""
        request = self.request(name, *protocols, **fields)
        is_newcomer = not request.member_id
        if is_newcomer:
            self.made += 1
            request = replace(request, member_id=f"{name}.{self.made}")
        result = self.coordinator.join(self.group, request, self.now_ms, self.wall_ms, is_newcomer=is_newcomer)
        response = self.accept(result)
        self.ids[name], self.asked[name] = request.member_id, request
        return self.note(name, response)

    def note(self, name: str, response):
        if isinstance(response, JoinResult):
            self.generations[name] = response.generation
        return response

    def outcome(self, name: str):
        request = self.asked[name]
        assert isinstance(request, JoinGroup)
        return self.note(name, self.accept(self.coordinator.join_outcome(self.group, request)))

    def sync(self, name: str, *, assignments: dict[str, bytes] | None = None, generation: int | None = None, **fields):
        """Ask for the assignment; the leader brings those of all, by name."""
        request = SyncGroup(
            group=self.group.name,
            member_id=self.ids[name],
            generation=self.generations[name] if generation is None else generation,
            assignments={self.ids.get(other, other): value for other, value in (assignments or {}).items()},
            **fields,
        )
        response = self.accept(self.coordinator.sync(self.group, request, self.now_ms, self.wall_ms))
        self.asked[name] = request
        return response

    def stay(self, name: str, generation: int | None = None, **fields) -> LogClusterError | None:
        """A heartbeat; what the member is told."""
        request = ClassicHeartbeat(
            group=self.group.name,
            member_id=self.ids[name],
            generation=self.generations[name] if generation is None else generation,
            **fields,
        )
        return self.accept(self.coordinator.classic_heartbeat(self.group, request, self.now_ms, self.wall_ms))

    def go(self, *names: str, **fields) -> tuple[LogClusterError | None, ...]:
        members = tuple(LeavingMember(member_id=self.ids[name], **fields) for name in names)
        return self.go_as(*members)

    def go_as(self, *members: LeavingMember) -> tuple[LogClusterError | None, ...]:
        request = LeaveGroup(group=self.group.name, members=members)
        return self.accept(self.coordinator.leave(self.group, request, self.now_ms, self.wall_ms)).errors

    def withdraw(self, name: str) -> None:
        """The connection of a member that waits for an answer is gone."""
        self.accept(self.coordinator.withdraw(self.group, self.asked[name], self.now_ms, self.wall_ms))

    def let_time_pass(self, ms: int) -> None:
        """Do everything that is due meanwhile, when it is."""
        end_ms = self.now_ms + ms
        for _ in range(100):
            deadline_ms = self.group.next_deadline_ms()
            if deadline_ms is None or deadline_ms > end_ms:
                self.pass_time(end_ms - self.now_ms)
                return
            self.pass_time(max(0, deadline_ms - self.now_ms))
            self.expire()
        raise AssertionError(f"something stays due: {self.group.describe()}")

    def gather(self, *names: str, **fields) -> None:
        """Have members come together in a new generation, with an assignment of one partition each."""
        for name in names:
            self.enter(name, **fields)
        self.let_time_pass(DELAY_MS)
        for name in names:
            assert self.outcome(name) is not None
        self.assign(*names)

    def assign(self, *names: str) -> None:
        """The leader assigns one partition to each, and everybody hears of it."""
        leader = next(name for name in names if self.ids[name] == self.generation.leader_id)
        self.sync(leader, assignments={name: assignment(f"t-{index}") for index, name in enumerate(names)})
        for name in names:
            self.sync(name)

    @property
    def generation(self):
        return self.group.value.generation

    def fail_over(self) -> None:
        """Another coordinator takes over what is recorded."""
        records = list(self.store.values())
        self.group = self.coordinator.new_entity(self.group.name)
        for record in reversed(records):
            self.group.replay(record)
        self.group.on_loaded(self.now_ms)
        self.group.check()
