"""Evaluates the cluster checks of `logcluster doctor`, with one pure function for each check.

A result states what was found and what to do next. `cli.doctor.network` makes the requests.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.text import election_obstacle
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import QuorumFacts
    from logcluster.client.admin.moves import MoveFacts
    from logcluster.client.admin.transactions import TransactionFacts
    from logcluster.client.metadata_cache import BrokerFacts, PartitionFacts, TopicFacts

NAMES_SHOWN_MAX: Final = 5
VOTER_SILENCE_MS_MAX: Final = 2_000
"""Voters are heard from ten times a second; three election timeouts without a word are no hiccup."""

OVERDUE_MS_MAX: Final = 10_000
"""So long after its timeout a transaction may still be on its way to an end."""
RECHECK_MS: Final = 1_000
"""The minimum time between two samples of the quorum that show whether a voter is stuck."""
START_OUT_OF_SYNC: Final = (
    "start the brokers that are out of sync; `logcluster partition ls --unhealthy` lists the partitions"
)


class Status(StrEnum):
    """The outcome of a check."""

    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Check:
    """The result of one check."""

    name: str
    subject: str
    """The address, broker or path that was checked. Empty for the cluster as a whole."""
    status: Status
    found: str
    next_step: str = ""
    """What to do about it; empty when there is nothing to do."""

    def row(self) -> dict[str, object]:
        """As JSON shows it."""
        return {
            "check": self.name,
            "subject": self.subject,
            "status": self.status.value,
            "found": self.found,
            "next": self.next_step,
        }


def passed(name: str, subject: str, found: str) -> Check:
    """All is well."""
    return Check(name, subject, Status.OK, found)


def warned(name: str, subject: str, found: str, next_step: str) -> Check:
    """It works, and needs attention."""
    return Check(name, subject, Status.WARNING, found, next_step)


def failed(name: str, subject: str, found: str, next_step: str) -> Check:
    """It does not work."""
    return Check(name, subject, Status.FAILED, found, next_step)


def host_setting(broker: BrokerFacts) -> str:
    """Name the setting from which the host comes that this client was given."""
    return "external.host" if broker.is_external else "listeners.advertised_host"


def advertised_host(subject: str, broker: BrokerFacts, addresses: Sequence[str], *, is_far: bool) -> Check:
    """Check that clients can use the host that a broker advertises.

    Args:
        addresses: The addresses to which the host resolves on this machine.
        is_far: Whether a bootstrap address is remote, and therefore the cluster too.
    """
    name = "advertised-dns"
    shown = f"{broker.host} resolves to {', '.join(addresses)}" if list(addresses) != [broker.host] else broker.host
    users = "outside clients" if broker.is_external else "clients and brokers"
    step = f"set {host_setting(broker)} of broker {broker.broker_id} to a name that {users} can reach"
    parsed = [ipaddress.ip_address(address.partition("%")[0]) for address in addresses]
    if any(address.is_unspecified for address in parsed):
        return failed(name, subject, f"{shown}: clients cannot connect to a wildcard address", step)
    if is_far and any(address.is_loopback for address in parsed):
        return failed(name, subject, f"{shown}: remote clients cannot connect to a loopback address", step)
    return passed(name, subject, shown)


def shared_external_addresses(brokers: Iterable[BrokerFacts]) -> list[Check]:
    """Report external addresses that several brokers advertise. Clients then reach only one of those brokers."""
    owners: dict[tuple[str, int], list[int]] = {}
    for broker in brokers:
        if (external := broker.external) is not None:
            for port in filter(None, (external.grpc_port, external.lane_port, external.kafka_port)):
                owners.setdefault((external.host.lower(), port), []).append(broker.broker_id)
    shared = {tuple(ids): f"{host}:{port}" for (host, port), ids in reversed(owners.items()) if len(ids) > 1}
    step = "give each broker its own external.host, or its own advertised external ports"
    return [
        failed("advertised", f"brokers {', '.join(map(str, ids))}", f"advertise the same external address {one}", step)
        for ids, one in sorted(shared.items())
    ]


def cluster_ids(found: Mapping[str, str]) -> Check:
    """Check that all responses have the same cluster id.

    Args:
        found: The reported id by broker or address. It is empty if that broker does not know it yet.
    """
    name = "cluster-id"
    if not found:
        return not_checked(name)
    by_id: dict[str, list[str]] = {}
    for who, cluster_id in found.items():
        by_id.setdefault(cluster_id, []).append(who)
    if len(by_id) == 1 and "" not in by_id:
        return passed(name, "", f"{next(iter(by_id))}, in {count_text(len(found), 'response')}")
    summary = "; ".join(f"{cluster_id or 'none yet'}: {names(who)}" for cluster_id, who in sorted(by_id.items()))
    if "" in by_id and len(by_id) <= 2:
        return warned(
            name, "", summary, "a broker that has just started learns the id from the others; run the check again"
        )
    return failed(
        name,
        "",
        f"responses came from different clusters: {summary}",
        "correct --bootstrap, cluster.id and quorum.voters of the nodes",
    )


def quorum(before: QuorumFacts | None, now: QuorumFacts, unreachable: Mapping[int, str]) -> list[Check]:
    """Check that the metadata quorum has a leader and that each voter follows it.

    Args:
        before: An earlier sample, which distinguishes a stuck voter from one that is briefly behind. If None, no
            voter is reported as behind.
        unreachable: The connection error from this machine, by node id. This alone is not a failure, because voters
            may use addresses that only other nodes can reach.
    """
    if now.leader_id is None:
        step = "start a majority of the voters in quorum.voters, and check that they can reach each other's lane port"
        return [failed("quorum-leader", "", "no leader: the cluster metadata cannot be changed", step)]
    results = [passed("quorum-leader", "", f"node {now.leader_id} in term {now.term}")]
    earlier = {voter.node_id: voter for voter in (before or now).voters}
    committed_before = 0 if before is None else before.commit_index
    for voter in now.voters:
        subject, address = f"node {voter.node_id}", f"{voter.host}:{voter.port}"
        problem = unreachable.get(voter.node_id, "")
        step = f"start node {voter.node_id}, or check that {address} is reachable from node {now.leader_id}"
        then = earlier.get(voter.node_id, voter)
        behind = now.commit_index - voter.match_index
        if voter.disk_lost:
            lost = "restarted with a different disk and cannot vote"
            step = f"it rejoins by itself; `logcluster cluster quorum replace {voter.node_id} --wait` waits for that"
            results.append(failed("quorum-voter", subject, lost, step))
        elif voter.node_id == now.leader_id:
            results.append(passed("quorum-voter", subject, "leader"))
        elif voter.last_contact_ms is not None and voter.last_contact_ms > VOTER_SILENCE_MS_MAX:
            heard = f"no contact for {voter.last_contact_ms / 1000:.1f} s"
            step += f"; if it runs on another disk, `logcluster cluster quorum replace {voter.node_id}` shows the cause"
            results.append(failed("quorum-voter", subject, heard, step))
        elif voter.match_index < committed_before and voter.match_index <= then.match_index:
            found = f"not replicating: stuck {count_text(behind, 'entry', 'entries')} behind"
            results.append(failed("quorum-voter", subject, f"{found}; {problem}" if problem else found, step))
        elif voter.match_index < committed_before:
            found = f"catching up, {count_text(behind, 'entry', 'entries')} behind"
            results.append(
                warned("quorum-voter", subject, found, "it should catch up automatically; run the check again")
            )
        elif problem:
            step += "; ignore this warning if only other nodes are meant to reach it"
            found = f"is up to date, but is not reachable from here at {address}: {problem}"
            results.append(warned("quorum-voter", subject, found, step))
        else:
            results.append(passed("quorum-voter", subject, "follower"))
    return results


def broker_states(brokers: Iterable[BrokerFacts]) -> list[Check]:
    """Whether each broker is trusted with partitions."""
    results = []
    for broker in brokers:
        subject = f"broker {broker.broker_id}"
        if broker.impairment:
            step = "repair the disk, or the path between these nodes' lane ports; the broker then returns by itself"
            results.append(failed("broker-state", subject, f"impaired: {broker.impairment}", step))
        elif broker.is_active and broker.is_disk_full:
            step = (
                "delete topics, reduce retention.ms, or enlarge the disk; the broker then accepts writes "
                "again automatically"
            )
            results.append(failed("broker-state", subject, "active, but its disk is full", step))
        elif broker.is_active:
            results.append(passed("broker-state", subject, "active gateway" if broker.is_gateway else broker.state))
        elif broker.state == "shutting-down":
            step = "no action is needed during a restart; check that the broker comes back"
            results.append(warned("broker-state", subject, broker.state, step))
        else:
            step = "start the broker, or check that it can reach the voters; run `logcluster node status` on it"
            results.append(failed("broker-state", subject, broker.state, step))
    return results


def partitions(topics: Iterable[TopicFacts], min_in_sync: Mapping[str, int]) -> list[Check]:
    """Whether each partition has a leader, enough replicas in sync to be written to, and all of them.

    Args:
        min_in_sync: `min.insync.replicas` of the topics with replicas out of sync; one that is missing counts as 1.
    """
    offline, short, behind, total = [], [], [], 0
    for topic in sorted(topics, key=lambda topic: topic.is_internal):
        for partition in topic.partitions:
            total += 1
            in_sync = len(partition.in_sync_replicas)
            if partition.leader_id is not None and in_sync == len(partition.replicas):
                continue
            name = f"{topic.name}-{partition.partition}"
            if partition.leader_id is None:
                obstacle = election_obstacle(partition)
                reason = "" if obstacle is None else f" [{obstacle}]"
                offline.append(f"{name} (replicas {', '.join(map(str, partition.replicas))}){reason}")
            if is_under_minimum(partition, min_in_sync.get(topic.name, 1)):
                short.append(name)
            elif in_sync < partition.replication_factor and partition.leader_id is not None:
                expected = partition.replicas if partition.move is None else partition.move.original
                missing = sorted(set(expected) - set(partition.in_sync_replicas))
                behind.append(f"{name} (without {', '.join(map(str, missing))})")
    return [
        _partition_check(
            "partitions-offline", offline, total, "have no leader",
            "start the brokers of these replicas; if one is lost for good, `logcluster partition elect TOPIC PARTITION "
            "--unclean` gives up the records that only it had",
        ),
        _partition_check(
            "partitions-under-min-isr", short, total, "reject writes with acks=all",
            START_OUT_OF_SYNC,
        ),
        _partition_check(
            "partitions-under-replicated", behind, total, "have replicas out of sync",
            "start the missing brokers, or wait until they have caught up", status=Status.WARNING,
        ),
    ]  # fmt: skip


def is_under_minimum(partition: PartitionFacts, min_in_sync: int) -> bool:
    """Whether a partition has too few in-sync replicas for writes with acks=all."""
    return len(partition.in_sync_replicas) < min(min_in_sync, partition.replication_factor)


def unreachable_leaders(topics: Iterable[TopicFacts], unreachable_ids: Collection[int], total: int) -> Check:
    """Check that none of the `total` partitions is led by a broker that does not respond."""
    bad = [
        f"{topic.name}-{partition.partition}"
        for topic in sorted(topics, key=lambda topic: topic.is_internal)
        for partition in topic.partitions
        if partition.leader_id in unreachable_ids
    ]
    step = "start the brokers that are not responding; new leaders can be elected only while there is a controller"
    return _partition_check("partitions-unavailable", bad, total, "have a leader that is not responding", step)


def _partition_check(
    name: str, bad: Sequence[str], total: int, what: str, step: str, *, status: Status = Status.FAILED
) -> Check:
    if not bad:
        return passed(name, "", f"none of {total}")
    return Check(name, "", status, f"{len(bad)} of {total} {what}: {names(bad)}", step)


def moves(found: Sequence[MoveFacts]) -> Check:
    """Whether the partition moves in progress are advancing."""
    name = "partition-moves"
    stalled = [f"{move.topic}-{move.partition} ({move.stall_reason})" for move in found if move.stall_reason]
    if not stalled:
        return passed(name, "", f"{count_text(len(found), 'move')} in progress, none stalled")
    step = "remove the cause, or raise the throttle or cancel the moves with `logcluster partition moves`"
    return warned(name, "", f"{len(stalled)} of {len(found)} stalled: {names(stalled)}", step)


def machines(brokers: Iterable[BrokerFacts], topics: Iterable[TopicFacts]) -> Check:
    """Whether a partition with several replicas has all of them on one machine, though there are others."""
    name = "partitions-on-one-machine"
    machine_of = {broker.broker_id: broker.machine for broker in brokers if broker.machine and not broker.is_gateway}
    count_known = len(set(machine_of.values()))
    if count_known < 2:
        return passed(name, "", "the cluster has one machine, or its version does not report machines")
    total, bad = 0, []
    for topic in topics:
        for partition in topic.partitions:
            total += 1
            there = {machine_of.get(broker_id, f"of broker {broker_id}") for broker_id in partition.replicas}
            if len(partition.replicas) > 1 and len(there) == 1:
                bad.append(f"{topic.name}-{partition.partition} ({next(iter(there))})")
    step = (
        "one machine failure would take these partitions offline; spread their replicas with "
        "`logcluster partition move TOPIC PARTITION --to IDS`. If the brokers are on different machines, give each "
        "a distinct node.machine"
    )
    return _partition_check(name, bad, total, "have all replicas on one machine", step, status=Status.WARNING)


def voters_apart(quorum: QuorumFacts, brokers: Iterable[BrokerFacts]) -> Check:
    """Whether one machine can take the majority of the voters with it, though there are others."""
    name = "voters-on-one-machine"
    machine_of = {broker.broker_id: broker.machine for broker in brokers if broker.machine}
    by_machine: dict[str, list[str]] = {}
    for voter in quorum.voters:
        by_machine.setdefault(machine_of.get(voter.node_id, voter.host), []).append(str(voter.node_id))
    if len({*machine_of.values(), *by_machine}) < 2:
        return passed(name, "", "the cluster has one machine, or its version does not report machines")
    for machine, voters in by_machine.items():
        if len(voters) > 1 and len(quorum.voters) - len(voters) <= len(quorum.voters) // 2:
            found = f"{machine} has {len(voters)} of {len(quorum.voters)} voters: {names(voters)}"
            step = "add a voter on another machine with `logcluster cluster quorum add ID`, then remove one of these"
            return warned(name, "", found, step)
    return passed(name, "", f"{count_text(len(quorum.voters), 'voter')} on {count_text(len(by_machine), 'machine')}")


def transactions(found: Sequence[TransactionFacts]) -> Check:
    """Whether a transaction is open for longer than it may be: readers with read_committed wait for it.

    Args:
        found: those that are open or being ended.
    """
    name = "transactions"
    hanging = [
        facts for facts in found if facts.open_ms is not None and facts.open_ms > facts.timeout_ms + OVERDUE_MS_MAX
    ]
    if not hanging:
        return passed(name, "", f"{count_text(len(found), 'transaction')} open, none for longer than its timeout")
    shown = []
    for facts in sorted(hanging, key=lambda facts: facts.open_ms or 0, reverse=True):
        missing = [str(partition) for partition in facts.partitions] + [f"group {group}" for group in facts.groups]
        missing += [f"queue {queue.group} on {queue.topic}-{queue.partition}" for queue in facts.queues]
        doing = "not aborted" if facts.state == "ongoing" else f"{facts.state}, waiting for {names(missing)}"
        shown.append(f"{facts.transactional_id} ({(facts.open_ms or 0) / 1000:.0f} s, {doing})")
    step = (
        "start the brokers that lead these partitions (see partitions-offline); `logcluster txn describe ID` shows "
        "details"
    )
    return failed(name, "", f"{len(hanging)} open for longer than their timeout: {names(shown)}", step)


def needs_min_in_sync(topics: Iterable[TopicFacts]) -> list[str]:
    """The topics whose `min.insync.replicas` matters: those with a replica out of sync."""
    return [
        topic.name
        for topic in topics
        if any(len(partition.in_sync_replicas) < partition.replication_factor for partition in topic.partitions)
    ]


NOT_CHECKED: Final = "not checked: "
FIX_OTHERS_FIRST: Final = "fix the failed checks first"
"""The next step of a check that could not run."""


def not_checked(name: str, why: str = "no broker responded") -> Check:
    """A check for which something is missing that another check has already found to fail."""
    return warned(name, "", f"{NOT_CHECKED}{why}", FIX_OTHERS_FIRST)


def names(values: Sequence[str]) -> str:
    """The first few, and how many more."""
    left = len(values) - NAMES_SHOWN_MAX
    return ", ".join(values[:NAMES_SHOWN_MAX]) + (f" and {left} more" if left > 0 else "")
